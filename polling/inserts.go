package polling

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/jackc/pglogrepl"

	"walrelay/checkpoint"
	"walrelay/decoder"
	"walrelay/delivery/batch"
	"walrelay/outbox"
	"walrelay/postgres"
	"walrelay/postgres/state"
	"walrelay/postgres/statement"
)

const (
	lostReportInterval = time.Minute

	// Bounds of the time between the polls of a locked table.
	minLockedDelay = 100 * time.Millisecond
	maxLockedDelay = 5 * time.Second

	// lockTolerance is how long a table may be locked before that is reported. A poll on a dedicated
	// connection waits as long.
	lockTolerance = 2 * time.Second
)

// announcedRows passes the rows that are read to the comparison with the pool's slot.
type announcedRows struct {
	batch.RowHandler
	inserts *Inserts
}

func (a announcedRows) Identify(ev *outbox.Event) checkpoint.Row {
	row := a.RowHandler.Identify(ev)
	a.inserts.notePolled(row.ID())
	return row
}

// pendingConditions describes a pending row to the pool's slot.
func (s *session) pendingConditions() []decoder.Condition {
	if open := s.info.Model.DecoderOptions.Open; len(open) > 0 {
		return open
	}
	return []decoder.Condition{{Column: s.outbox.Columns.PublishedAt, Values: [][]byte{nil}}}
}

// awaitInserts leaves the connection to the host until the next poll. due means that rows remain.
func (s *session) awaitInserts(stopCtx, abortCtx context.Context, due, idle bool) error {
	source := s.source
	d := max(source.cfg.Interval, 2*s.publisher.Took)
	switch {
	case due:
		d = 0
	case !s.lockedSince.IsZero():
		d = min(max(time.Since(s.lockedSince), minLockedDelay), maxLockedDelay) // an exponential backoff
	case len(s.publisher.Unsettled) > 0:
		d = min(d, s.publisher.RetryIn())
	case idle && s.deps.DeadLetters.Diversion.BackgroundRetry == nil:
		again, err := s.resolveInserts(abortCtx)
		if postgres.IsLockTimeout(err) {
			again = true // the next poll handles the lock
		} else if err != nil {
			return err
		}
		if again { // a commit is decoded just before it becomes visible, or long before with a synchronous standby
			s.invisibleFor = min(max(2*s.invisibleFor, time.Millisecond), d)
			d = s.invisibleFor
		} else {
			s.invisibleFor = 0
			d = max(d, source.Interval())
		}
	}

	err := source.host.Wait(stopCtx, s.floor.limitWait(d, time.Now()))
	if s.notices.received.Load() {
		source.metrics.notifications.Inc()
	}
	if errors.Is(err, context.Canceled) || stopCtx.Err() != nil && len(s.publisher.Unsettled) == 0 {
		return nil // the caller checks stopCtx
	}

	return err
}

// postponeIfLocked records the result of a poll, and reports whether it must be repeated because the
// table is locked. A shared connection does not wait for locks. The session continues, because the
// restarts of many locked tables would occupy that connection.
func (s *session) postponeIfLocked(began time.Time, err error) bool {
	locked := postgres.IsLockTimeout(err) && statement.IsShared(s.conn.Conn)
	if !locked {
		s.lockedSince = time.Time{}
	} else if s.lockedSince.IsZero() {
		s.lockedSince = began
	}

	if lasting := locked && time.Since(s.lockedSince) >= lockTolerance; lasting != s.source.State().locked {
		s.source.update(func(st *State) { st.locked = lasting })
		if lasting {
			s.log.Warn("publishing is blocked: another transaction has locked the table", "table", s.outbox.Table.String(),
				"remedy", "end that transaction; see pg_stat_activity")
		}
	}

	return locked
}

// resolveInserts looks for the announced rows that the last poll has not read, and reports whether
// another poll may find them.
func (s *session) resolveInserts(ctx context.Context) (again bool, err error) {
	inserts := s.source.hosting.Inserts
	ids, due := inserts.unmatched()
	if !due || !s.source.hosting.Woken() {
		return false, nil
	}

	var (
		text    string
		at      pglogrepl.LSN
		missing []string
	)

	id := s.info.Model.Keys.ID
	sql := fmt.Sprintf(`/* walrelay:announced */ SELECT pg_current_snapshot()::text, pg_current_wal_lsn(),
ARRAY(SELECT w.id FROM unnest($1::text[], $1::text[]::%s) w (id, value) WHERE NOT EXISTS (SELECT FROM %s l WHERE %s))`,
		s.info.Model.IDArrayType(), s.outbox.Table.SQL(), id.Operators.Equal("l."+postgres.Ident(id.Name), "w.value"))
	if err := postgres.Once(ctx, s.conn.Conn, sql, ids).Scan(&text, &at, &missing); err != nil {
		return false, fmt.Errorf("look up the rows that the slot has announced: %w", err)
	}

	snapshot, err := checkpoint.ParseSnapshot(text)
	if err != nil {
		return false, err
	}

	absent := make(map[string]bool, len(missing))
	for _, id := range missing {
		absent[id] = true
	}

	lost, again := inserts.Resolve(snapshot, absent)
	if len(lost) > 0 {
		err = s.reportLost(ctx, lost, at)
	}

	return again, err
}

// reportLost logs and records, at most once per lostReportInterval, that rows were deleted unread.
func (s *session) reportLost(ctx context.Context, rows []string, before pglogrepl.LSN) error {
	if last := s.source.lost.Load(); last != nil && time.Since(last.At) < lostReportInterval {
		return nil
	}

	gap := state.Gap{Cause: state.CauseDeleted, To: before, At: time.Now(), WALOnly: true}
	s.source.lost.Store(&gap)
	s.log.Error("events are lost: the application deleted their rows before a poll read them", "table", s.outbox.Table.String(),
		"rows", len(rows), "row", rows[0], "remedy", gap.Remedy(s.outbox.Program))

	err := state.GapOf(s.outbox).Write(ctx, s.conn.Conn, s.info, gap)
	if errors.Is(err, state.ErrLocked) || postgres.IsRefused(s.conn.Conn, err) {
		return nil // the log and the metric report it
	}

	return err
}

// LastGap returns the last report of rows that were deleted before a poll, or nil.
func (s *Source) LastGap() *state.Gap { return s.lost.Load() }
