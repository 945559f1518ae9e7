package state_test

import (
	"testing"

	"walrelay/postgres/state"
	"walrelay/test/harness"
)

func TestDoubtsAfterChangesOfTheTable(t *testing.T) {
	t.Parallel()
	const (
		plain       = "CREATE TABLE t (id int PRIMARY KEY, n int)"
		partitioned = plain + " PARTITION BY LIST (id); CREATE TABLE t1 PARTITION OF t FOR VALUES IN (1)"
		rewrite     = "ALTER TABLE t ALTER n TYPE bigint"
	)

	db := harness.Postgres(t).Database(t)
	ctx := t.Context()
	conn := db.Connect(t)
	for _, c := range []struct {
		before, after string // the horizon
		want          bool
	}{
		{plain, rewrite, true},
		{plain, "DROP TABLE t; " + plain, true},
		{plain, "REINDEX TABLE t; GRANT SELECT ON t TO PUBLIC", false},
		{plain + "; " + rewrite, "ALTER TABLE t ADD c int", false},
		{"CREATE TABLE t (n int)", rewrite, true},
		{"CREATE TABLE t (n int)", "GRANT SELECT ON t TO PUBLIC", false},
		{partitioned, rewrite, true},
		{partitioned, "CREATE TABLE t2 PARTITION OF t FOR VALUES IN (2); DROP TABLE t1", false},
	} {
		db.Exec(t, "DROP TABLE IF EXISTS t; "+c.before)
		sample, err := state.ReadTransactions(ctx, conn)
		must(t, err)
		db.Exec(t, c.after)
		var oid uint32
		must(t, conn.QueryRow(ctx, "SELECT 't'::regclass::oid").Scan(&oid))
		doubts, err := sample.Next.ReadDoubts(ctx, conn, oid)
		if err != nil || doubts.Rewritten != c.want {
			t.Errorf("%s, then %s: got %+v and error %v; want Rewritten: %v", c.before, c.after, doubts, err, c.want)
		}
	}
}
