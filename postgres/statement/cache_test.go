package statement

import (
	"fmt"
	"os"
	"strconv"
	"testing"
	"time"

	"walrelay/test/harness"
)

func TestMain(m *testing.M) { os.Exit(harness.Run(m)) }

func TestSharedConnectionKeepsFewStatements(t *testing.T) {
	ctx := t.Context()
	conn := harness.Postgres(t).Database(t).Connect(t)
	Share(conn)

	run := func(sql string) string {
		t.Helper()
		s, err := Prepare(ctx, conn, sql)
		if err != nil {
			t.Fatal(err)
		}

		result := s.Exec(ctx, nil, nil).Read()
		if result.Err != nil {
			t.Fatal(result.Err)
		}
		return string(result.Rows[0][0])
	}

	kept := func(like string) string {
		t.Helper()
		results, err := conn.PgConn().Exec(ctx, "SELECT count(*) FROM pg_prepared_statements WHERE statement LIKE '"+like+"'").ReadAll()
		if err != nil {
			t.Fatal(err)
		}
		return string(results[0].Rows[0][0])
	}

	for _, change := range []string{"CREATE TABLE t AS SELECT 7 AS a", "ALTER TABLE t ALTER a TYPE text"} {
		if err := conn.PgConn().Exec(ctx, change).Close(); err != nil {
			t.Fatal(err)
		}
		if got := run("TABLE t"); got != "7" {
			t.Errorf("after %s: got %s", change, got)
		}
	}

	for i := range capacity + 10 {
		if got := run(fmt.Sprint("SELECT ", i)); got != strconv.Itoa(i) {
			t.Fatalf("statement %d returned %s", i, got)
		}
	}

	if all, first := kept("%"), kept("TABLE t"); all != strconv.Itoa(capacity) || first != "1" {
		t.Errorf("%s statements are kept, and the first %s times; want %d and once", all, first, capacity)
	}

	c := &shared(conn).cache
	c.entries["TABLE t"].used = time.Now().Add(-2 * minIdle)
	c.fullTo = time.Time{}
	run("SELECT 'new'")
	if all, idle, added := kept("%"), kept("TABLE t"), kept("%new%"); all != strconv.Itoa(capacity) || idle != "0" || added != "1" {
		t.Errorf("got %s statements, %s idle and %s new; want the new one in place of the idle one", all, idle, added)
	}
}
