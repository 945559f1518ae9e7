package harness

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgconn"
)

// StallWalsenders stops the logical walsenders of the database at the current end of the WAL, until resume is
// called. A walsender that starts meanwhile stops at the same record. At least one must be streaming.
//
// To decode the first change of a table, a walsender loads its policies. This table has a policy that is stored
// in the TOAST table of pg_policy, whose index is then locked. The relay reads pg_policy, but not that index.
// The lock assigns a transaction id, so no slot can be created on the server during the stall.
func (db *Database) StallWalsenders(t testing.TB) (resume func()) {
	t.Helper()
	locker := db.stallWalsenders(t)
	return func() {
		t.Helper()
		exec(t.Context(), t, locker, "ROLLBACK")
		locker.Close(t.Context())
	}
}

// StallWalsendersDurably is StallWalsenders with a lock that outlasts a crash. It requires max_prepared_transactions.
func (db *Database) StallWalsendersDurably(t testing.TB) (resume func()) {
	t.Helper()
	exec(t.Context(), t, db.stallWalsenders(t), "PREPARE TRANSACTION 'stall'")
	return func() {
		t.Helper()
		db.Exec(t, "ROLLBACK PREPARED 'stall'")
	}
}

// stallWalsenders returns the connection whose open transaction holds the lock.
func (db *Database) stallWalsenders(t testing.TB) *pgconn.PgConn {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()

	table := "stall.t" + db.Text(t, "SELECT pg_current_xact_id()")
	writer := db.Connect(t).PgConn()
	locker := db.Connect(t).PgConn()
	defer writer.Close(ctx)

	exec(ctx, t, writer, fmt.Sprintf(`CREATE SCHEMA IF NOT EXISTS stall; CREATE TABLE %[1]s (v text); ALTER TABLE %[1]s ENABLE ROW LEVEL SECURITY;
		CREATE POLICY large ON %[1]s USING (v = '%[2]s')`, table, db.Text(t, "SELECT string_agg(md5(n::text), '') FROM generate_series(1, 300) n")))
	exec(ctx, t, writer, "BEGIN; INSERT INTO "+table+" VALUES ('')") // the writer loads the policy too
	exec(ctx, t, locker, "BEGIN; REINDEX TABLE "+db.Text(t, "SELECT reltoastrelid::regclass FROM pg_class WHERE oid = 'pg_policy'::regclass"))
	exec(ctx, t, writer, "COMMIT")
	db.Eventually(ctx, t, "t", `SELECT bool_and(wait_event_type IS NOT DISTINCT FROM 'Lock') FROM pg_stat_activity
		WHERE datname = current_database() AND backend_type = 'walsender' AND query LIKE 'START_REPLICATION%'`)

	return locker
}
