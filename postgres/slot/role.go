package slot

import (
	"context"
	"errors"
	"fmt"

	"github.com/jackc/pgx/v5"

	"walrelay/postgres"
)

// asLoginRole calls f, which uses conn, and repeats it as the login role if permission is denied.
// A replication connection needs REPLICATION on the login role, whereas the slot functions check the
// current role. The two differ after ALTER ROLE ... SET role, or with options=-c role=... in the URL.
func asLoginRole(ctx context.Context, conn *pgx.Conn, f func() error) error {
	if err := f(); !postgres.IsPermissionDenied(err) {
		return err
	}
	return inLoginRole(ctx, conn, f)
}

func inLoginRole(ctx context.Context, conn *pgx.Conn, f func() error) error {
	return pgx.BeginFunc(ctx, conn, func(tx pgx.Tx) error {
		if _, err := tx.Exec(ctx, "SET LOCAL ROLE NONE"); err != nil {
			return err
		}
		return f()
	})
}

// exec runs a statement that calls a slot function.
func exec(ctx context.Context, conn *pgx.Conn, sql string, args ...any) error {
	return asLoginRole(ctx, conn, func() error {
		_, err := conn.Exec(ctx, sql, args...)
		return err
	})
}

// Terminate ends the process that reads the slot, if that has the given PID. A walsender belongs to the login role.
func Terminate(ctx context.Context, conn *pgx.Conn, name string, pid int32) error {
	if err := checkTerminate(ctx, conn, name, pid); err != nil {
		return err
	}
	return exec(ctx, conn, `/* walrelay:terminate-walsender */
SELECT pg_terminate_backend(active_pid) FROM pg_replication_slots WHERE slot_name = $1::text AND active_pid = $2`, name, pid)
}

// checkTerminate returns an error if terminating a walsender could harm other clients.
func checkTerminate(ctx context.Context, conn *pgx.Conn, name string, pid int32) error {
	err := postgres.CheckNotPgpool(ctx, conn.PgConn())
	if errors.As(err, new(*postgres.ModeError)) {
		return fmt.Errorf("slot %q is in use, and terminating its walsender (pid %d) could make Pgpool-II detach the server: stop the reader first", name, pid)
	}
	return err
}

// CheckDrop returns an error if the catalog shows that neither attempt of asLoginRole may drop a slot.
// It assumes that the login role may replicate. A trial call would leave an error in the server's log.
func CheckDrop(ctx context.Context, conn *pgx.Conn) error {
	const sql = `/* walrelay:may-drop */
SELECT EXISTS (SELECT FROM pg_roles WHERE (rolname = session_user OR rolname = current_user AND (rolreplication OR rolsuper))
  AND has_function_privilege(oid, 'pg_drop_replication_slot(name)', 'EXECUTE'))`
	var allowed bool
	if err := conn.QueryRow(ctx, sql).Scan(&allowed); err != nil || allowed {
		return nil
	}

	user := conn.Config().User
	return &postgres.FatalError{
		Reason: fmt.Sprintf("role %q may not drop slots", user),
		Remedy: postgres.ShowSQL("GRANT EXECUTE ON FUNCTION pg_drop_replication_slot(name) TO %s", postgres.Ident(user)),
	}
}
