package polling

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"walrelay/delivery/batch"
	"walrelay/internal/pgarray"
	"walrelay/postgres"
	"walrelay/postgres/table"
)

// sortTimeout replaces the statement timeout while the old rows are sorted. It only detects a dead connection.
const sortTimeout = 30 * time.Minute

// oldRows lets a session read the rows that predate the order column in linear time, where each ordinary poll would sort them
// all; see table.Outbox.HasUnsortedRows. It sorts their keys once, into a cursor that holds neither a snapshot nor a lock, and
// restricts the polls to a window of them.
//
// A row leaves the window only when it is no longer pending, so the window always has the first pending rows of that
// order. Ordinary polls can therefore take over at any time, and nothing has to be stored for the next session.
type oldRows struct {
	cursor  string     // the name of the open cursor, or ""
	window  [][]string // the id and the secondary key of each row
	checkIn int        // rows that ordinary polls may read from a backlog until the session looks for such rows again
	refused bool       // PostgreSQL could not sort them
}

// closeSQL returns the statement that closes the cursor, if it is open.
func (o *oldRows) closeSQL() string {
	if o.cursor == "" {
		return ""
	}
	return "CLOSE " + o.cursor
}

// filter returns the window as the parameter of inWindowSQL: an array of two array literals.
func (o *oldRows) filter() []byte {
	var ids, secondaries []string
	for _, keys := range o.window {
		ids = append(ids, keys[0])
		secondaries = append(secondaries, keys[1])
	}
	return pgarray.Literal([]string{string(pgarray.Literal(ids)), string(pgarray.Literal(secondaries))})
}

// inWindowSQL returns the condition that row l is pending and in the window. CASE keeps the planner off the index
// of pending rows, which stale statistics can make look small.
func (s *session) inWindowSQL(param string) string {
	keys := s.info.Model.Keys
	return fmt.Sprintf("case when %s then true end and exists (select from %s w (id, event_id) where %s)",
		s.outbox.PendingSQL(s.info), keys.Unnest("("+param+"::text[])[1]", "("+param+"::text[])[2]"), keys.JoinSQL("l"))
}

func (s *session) selectKeysSQL() string {
	keys := s.info.Model.Keys
	return fmt.Sprintf("select l.%s, l.%s from %s l", postgres.Ident(keys.ID.Name), postgres.Ident(keys.SecondaryKey.Name), s.outbox.Table.SQL())
}

// pollOldRows is poll for a table that may have such rows.
func (s *session) pollOldRows(stopCtx, abortCtx context.Context) (b *batch.Batch, more bool, err error) {
	o := s.old
	if len(s.publisher.Unsettled) > 0 { // cancelling the sort would close the connection that has to settle them
		stopCtx = abortCtx
	}

	err = s.sortIfDue(stopCtx, abortCtx)
	if stopCtx.Err() != nil {
		return nil, false, abortCtx.Err()
	}
	if err != nil {
		return nil, false, err
	}

	if o.cursor != "" {
		if err := s.moveWindow(abortCtx); err != nil {
			return nil, false, fmt.Errorf("read the sorted rows: %w", err)
		}
	}

	if o.cursor == "" {
		b, more, err = s.poll(abortCtx, nil)
		if more {
			o.checkIn -= b.Len()
		}
		return b, more, err
	}

	b, _, err = s.poll(abortCtx, o.filter())
	return b, true, err
}

// sortIfDue opens the cursor if there are many such rows. It looks for them before the first poll, which could time
// out, and again during a backlog, in which they may follow rows with distinct times.
func (s *session) sortIfDue(stopCtx, abortCtx context.Context) error {
	o := s.old
	if o.checkIn > 0 || o.cursor != "" || o.refused {
		return nil
	}

	found, err := s.outbox.HasUnsortedRows(abortCtx, s.conn.Conn, s.info)
	if err != nil {
		return err
	}

	if found {
		err = s.sortOldRows(stopCtx)
	}
	if postgres.IsRefused(s.conn.Conn, err) && !postgres.IsLockTimeout(err) { // an ordinary poll needs no temporary file
		o.refused = true
		s.log.Warn("cannot sort the rows that predate the order column at once: every poll sorts them instead, which is slow",
			"table", s.outbox.Table.String(), "error", err, "remedy", "check temp_file_limit and the server's free disk space, and restart the relay")
	} else if err != nil {
		return fmt.Errorf("sort the rows that predate %s: %w", table.OrderColumn, err)
	}

	o.checkIn = table.UnsortedSample
	return nil
}

func (s *session) sortOldRows(ctx context.Context) error {
	ctx, done := context.WithTimeout(ctx, sortTimeout)
	defer done()

	s.log.Info("sorting the rows that predate the order column", "table", s.outbox.Table.String())
	cursor := fmt.Sprintf("walrelay_old_rows_%d", s.info.TableOID)
	sql := fmt.Sprintf("/* walrelay:sort */ set local statement_timeout = 0; declare %s no scroll cursor with hold for %s where %s and l.%s <= 0 order by %s",
		cursor, s.selectKeysSQL(), s.outbox.PendingSQL(s.info), table.OrderColumn, strings.Join(s.info.Model.Order, ", "))
	if err := s.conn.PgConn().Exec(ctx, sql).Close(); err != nil {
		return err
	}

	s.old.cursor = cursor
	return nil
}

// moveWindow drops the rows that are no longer pending, and fills the window from the cursor, which it closes at its end.
func (s *session) moveWindow(ctx context.Context) error {
	ctx, done := postgres.WithTimeout(ctx)
	defer done()

	o := s.old
	sql := "/* walrelay:window */ " + s.selectKeysSQL() + " where " + s.inWindowSQL("$1")
	pending := s.conn.PgConn().ExecParams(ctx, sql, [][]byte{o.filter()}, nil, nil, nil).Read()
	if pending.Err != nil {
		return pending.Err
	}

	o.window = o.window[:0]
	for _, keys := range pending.Rows {
		o.window = append(o.window, []string{string(keys[0]), string(keys[1])})
	}

	room := s.source.cfg.BatchRows + len(s.publisher.Unsettled) - len(o.window) // polls exclude the unsettled rows
	if room <= 0 {
		return nil
	}

	next, err := postgres.QuerySimple(ctx, s.conn.PgConn(), fmt.Sprintf("/* walrelay:sorted */ fetch %d from %s", room, o.cursor))
	if err != nil {
		return err
	}

	// The window cannot find a row that lacks a key, and later rows must not overtake it.
	lacksKey := func(keys []string) bool { return slices.Contains(keys, "") }
	if len(next) == room && !slices.ContainsFunc(next, lacksKey) {
		o.window = append(o.window, next...)
		return nil
	}

	_, err = postgres.QuerySimple(ctx, s.conn.PgConn(), o.closeSQL())
	o.cursor = ""
	o.window = nil
	return err
}
