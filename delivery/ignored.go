package delivery

import (
	"context"
	"errors"
	"log/slog"
	"sync"

	"github.com/jackc/pgx/v5"

	"walrelay/checkpoint"
	"walrelay/internal/logonce"
	"walrelay/postgres"
	"walrelay/postgres/state"
	"walrelay/postgres/table"
)

// IgnoredRows counts the new rows that were not pending, and keeps retention from deleting them. It is safe for concurrent use.
type IgnoredRows struct {
	outbox  *table.Outbox
	counter *Counter
	log     *slog.Logger
	logged  logonce.Messages

	mu       sync.Mutex
	unstored table.Unsent // the rows that walrelay_state does not have yet
}

// Count counts such rows, and warns of the first.
func (ig *IgnoredRows) Count(rows int, model *table.Model) {
	ig.counter.Add(rows)
	if !ig.logged.First("ignored") {
		return
	}

	name := ig.outbox.Table.String()
	logonce.Warn(ig.log, "ignored rows of "+name, "new rows are ignored, because they are not pending",
		"table", name, "pending_if", model.PendingSQL(""), "remedy", table.IgnoredRemedy)
}

// Keep protects rows from the retention of this process, and after Store from that of any other.
func (ig *IgnoredRows) Keep(rows table.Unsent) {
	if ig.outbox.AfterPublish != checkpoint.Mark {
		return
	}

	ig.mu.Lock()
	defer ig.mu.Unlock()
	ig.unstored = ig.unstored.Union(rows)
}

// Unstored returns the rows of Keep that may not be stored yet.
func (ig *IgnoredRows) Unstored() table.Unsent {
	ig.mu.Lock()
	defer ig.mu.Unlock()
	return ig.unstored
}

// Store writes the rows of Keep to walrelay_state. If that is locked or unusable, they wait for the next call.
func (ig *IgnoredRows) Store(ctx context.Context, conn *pgx.Conn, info table.Info) error {
	rows := ig.Unstored()
	if len(rows.Ranges) == 0 {
		return nil
	}

	err := state.IgnoredOf(ig.outbox).Add(ctx, conn, info, rows)
	if errors.Is(err, state.ErrLocked) || postgres.IsLockTimeout(err) || postgres.IsUnreadable(err) {
		return nil
	}
	if err != nil {
		return err
	}

	ig.mu.Lock()
	defer ig.mu.Unlock()
	ig.unstored = ig.unstored.Without(rows)
	return nil
}
