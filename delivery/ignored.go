package delivery

import (
	"context"
	"errors"
	"sync"

	"github.com/jackc/pgx/v5"

	"walrelay/checkpoint"
	"walrelay/internal/logonce"
	"walrelay/postgres"
	"walrelay/postgres/state"
	"walrelay/postgres/table"
)

// unstoredRows holds the ignored rows that walrelay_state does not have yet.
type unstoredRows struct {
	sync.Mutex
	rows table.Unsent
}

// CountIgnored counts new rows that were not pending, and warns of the first. Any goroutine may call it.
func (s *Shared) CountIgnored(rows int, model *table.Model) {
	s.Metrics.Ignored.Add(float64(rows))
	if s.Anomalies.warnedIgnored.Swap(true) {
		return
	}

	name := s.Outbox.Table.String()
	logonce.Warn(s.Log, "ignored rows of "+name, "new rows are ignored, because they are not pending",
		"table", name, "pending_if", model.PendingSQL(""), "remedy", table.IgnoredRemedy)
}

// KeepIgnored protects rows from the retention of this process, and after StoreIgnored from that of any other.
// Any goroutine may call it, as well as the next two methods.
func (s *Shared) KeepIgnored(rows table.Unsent) {
	if s.Outbox.AfterPublish != checkpoint.Mark {
		return
	}

	u := &s.Anomalies.unstored
	u.Lock()
	defer u.Unlock()
	u.rows = u.rows.Union(rows)
}

// UnstoredIgnored returns the rows of KeepIgnored that may not be stored yet.
func (s *Shared) UnstoredIgnored() table.Unsent {
	u := &s.Anomalies.unstored
	u.Lock()
	defer u.Unlock()
	return u.rows
}

// StoreIgnored writes the rows of KeepIgnored to walrelay_state. If that is locked or unusable, they wait for the next call.
func (s *Shared) StoreIgnored(ctx context.Context, conn *pgx.Conn, info table.Info) error {
	rows := s.UnstoredIgnored()
	if len(rows.Ranges) == 0 {
		return nil
	}

	err := state.For(s.Outbox).AddIgnored(ctx, conn, info, rows)
	if errors.Is(err, state.ErrLocked) || postgres.IsLockTimeout(err) || postgres.IsUnreadable(err) {
		return nil
	}
	if err != nil {
		return err
	}

	u := &s.Anomalies.unstored
	u.Lock()
	defer u.Unlock()
	u.rows = u.rows.Without(rows)
	return nil
}
