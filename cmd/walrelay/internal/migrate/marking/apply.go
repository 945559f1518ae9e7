package marking

import (
	"context"
	"fmt"
	"strings"
	"time"

	"github.com/jackc/pgerrcode"
	"github.com/jackc/pgx/v5"

	"walrelay/internal/timing"
	"walrelay/postgres"
	"walrelay/postgres/leader"
)

const (
	lockAttempts = 30
	lockPause    = 2 * time.Second // lets the writers that have queued behind an attempt catch up
)

// Apply prepares the table, and returns the plan that it has carried out. catalog is the connection of
// NewPlan. ddl has the application's search_path, which event triggers may rely on.
func Apply(ctx context.Context, catalog, ddl *pgx.Conn, o Options, report func(string)) (Plan, error) {
	if _, err := ddl.Exec(ctx, "SET statement_timeout = 0; SET lock_timeout = 0; SET standard_conforming_strings = on; "+
		"SELECT pg_catalog.set_config(name, '0', false) FROM pg_catalog.pg_settings WHERE name OPERATOR(pg_catalog.=) 'transaction_timeout'"); err != nil {
		return Plan{}, fmt.Errorf("disable the session's timeouts: %w", err)
	}
	if err := exclude(ctx, ddl, o, report); err != nil {
		return Plan{}, err
	}

	plan, err := NewPlan(ctx, catalog, o)
	if err != nil {
		return plan, err
	}
	if plan.Warning != "" {
		report(plan.Warning)
	}

	for _, step := range plan.Steps {
		report(step.Title)
		err := step.run(ctx, ddl, report)
		if postgres.IsPermissionDenied(err) {
			return plan, &postgres.FatalError{Reason: "cannot " + step.Title, Remedy: "set DATABASE_URL to a role that owns the table", Err: err}
		}
		if err != nil {
			return plan, fmt.Errorf("%s: %w", step.Title, err)
		}
	}

	return plan, nil
}

// exclude waits for another run on the table. The server continues the index build of one that was killed.
// It polls, because that build would in turn wait for a statement that blocks on the lock.
func exclude(ctx context.Context, ddl *pgx.Conn, o Options, report func(string)) error {
	for attempt := 0; ; attempt++ {
		locked, err := leader.TryLockMigration(ctx, ddl, o.Slots.Outbox.Table.SQL())
		if err != nil {
			return err
		}
		if locked {
			return nil
		}

		if attempt == 0 {
			report("waiting for another walrelay migrate mark to end")
		}

		if err := timing.Sleep(ctx, time.Second); err != nil {
			return err
		}
	}
}

func (s Step) run(ctx context.Context, ddl *pgx.Conn, report func(string)) error {
	if !s.Transaction {
		for _, sql := range s.SQL {
			if err := ddl.PgConn().Exec(ctx, sql).Close(); err != nil {
				return err
			}
		}
		return nil
	}

	for attempt := 1; ; attempt++ {
		// One message, so that the lock is not held while the client or the network stalls.
		err := ddl.PgConn().Exec(ctx, strings.Join(s.statements(), "; ")).Close()
		if !postgres.IsLockTimeout(err) && !postgres.HasCode(err, pgerrcode.DeadlockDetected) {
			return err
		}
		if attempt == lockAttempts {
			return &postgres.FatalError{Reason: "other transactions keep using the table", Err: err,
				Remedy: "end the long ones (see pg_stat_activity), and run the command again"}
		}
		if attempt == 1 {
			report("another transaction uses the table: retrying, while writers continue")
		}

		if err := ddl.PgConn().Exec(ctx, "ROLLBACK").Close(); err != nil {
			return err
		}
		if err := timing.Sleep(ctx, lockPause); err != nil {
			return err
		}
	}
}
