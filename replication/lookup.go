package replication

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/jackc/pgx/v5"

	"walrelay/checkpoint"
	"walrelay/decoder"
	"walrelay/internal/conn/postgres"
	"walrelay/internal/store/deadletter"
	"walrelay/internal/store/state"
	"walrelay/internal/store/table"
	"walrelay/outbox"
)

// lookup reads single rows for the stream's goroutine. Its connection is opened on first use and
// closed once the stream has caught up.
type lookup struct {
	ctx   context.Context // ends when the session is aborted
	conn  *pgx.Conn
	rows  *decoder.Rows
	sql   string // the SELECT of session.reread, up to and including WHERE
	large string // SQL condition: the row exceeds the size limit

	present map[checkpoint.Row]struct{} // rows that prefetch has seen in the outbox
	polled  *state.PolledSet            // nil until storedAsPolled has read it
}

const (
	prefetchPages = 32
	prefetchLimit = 1 << 15 // rows in lookup.present before it is emptied
)

func (l *lookup) close() {
	if l.conn != nil {
		postgres.Close(l.conn.PgConn())
		l.conn, l.present, l.polled = nil, nil, nil
	}
}

// query runs f on the lookup connection.
func (x *session) query(f func(context.Context, *pgx.Conn) error) (err error) {
	ctx, done := postgres.WithTimeout(x.lookup.ctx)
	defer done()
	if x.lookup.conn == nil {
		if x.lookup.conn, err = x.connectSameServer(ctx); err != nil {
			return err
		}
	}
	if err := f(ctx, x.lookup.conn); err != nil {
		return err
	}
	// The stream was not read during the query. Send a status update if one is due, and verify that
	// the replication connection, which holds the advisory lock, is still open.
	if x.feedback.lastReceived = time.Now(); x.wire.Ended() {
		return errConnectionClosed
	}
	if x.feedback.lastReceived.After(x.statusDue()) {
		return x.tick()
	}
	return x.checkLease()
}

// matchSQL returns the condition that selects the row, given its keys as $1 and $2.
func (x *session) matchSQL(row checkpoint.Row) string {
	match := x.info.Model.Keys.MatchSQL("$1", "$2")
	if x.info.Model.ReusableIDs() {
		match += " AND " + x.info.IDGeneration.IsCurrentSQL(row.Generation())
	}
	return match
}

// inTable reports whether the outbox or its dead-letter table has the row.
func (x *session) inTable(row checkpoint.Row) (found bool, err error) {
	if _, ok := x.lookup.present[asPolled(row)]; ok {
		return true, nil
	}
	is := x.matchSQL(row)
	sql := fmt.Sprintf("/* walrelay:in-table */ SELECT EXISTS (SELECT FROM %s WHERE %s)", x.outbox.Table.SQL(), is)
	if on, _ := x.shared.DeadLetters.Buffer.Enabled(); on {
		sql += " OR " + deadletter.For(x.outbox).ExistsSQL(is, row.Generation())
	}
	id, secondary := row.Keys()
	err = x.query(func(ctx context.Context, conn *pgx.Conn) error {
		if err := conn.QueryRow(ctx, sql, id, secondary).Scan(&found); err != nil || !found {
			return err
		}
		return x.prefetch(ctx, conn, row)
	})
	if err != nil {
		return false, fmt.Errorf("look up row %s: %w", id, err)
	}
	return found, nil
}

// prefetch caches the keys of the rows stored next to row, for which inTable is likely to be called
// next. After a long period of polling, one query per replayed row would delay new events for
// minutes. A TID range scan needs no index and works for every type of id.
func (x *session) prefetch(ctx context.Context, conn *pgx.Conn, row checkpoint.Row) error {
	l, keys := &x.lookup, x.info.Model.Keys
	if l.present == nil || len(l.present) > prefetchLimit {
		l.present = make(map[checkpoint.Row]struct{})
	}
	id, secondary := row.Keys()
	rows, err := conn.Query(ctx, fmt.Sprintf(`/* walrelay:neighbours */
WITH r AS MATERIALIZED (SELECT tableoid AS part, (ctid::text::point)[0]::bigint AS page FROM %[1]s WHERE %[2]s LIMIT 1)
SELECT o.%[3]s::text, o.%[4]s::text FROM %[1]s o WHERE o.tableoid = (SELECT part FROM r) AND o.%[3]s IS NOT NULL AND o.%[4]s IS NOT NULL
  AND o.ctid >= (SELECT format('(%%s,0)', page)::tid FROM r) AND o.ctid < (SELECT format('(%%s,0)', page + %[5]d)::tid FROM r)`,
		x.outbox.Table.SQL(), x.matchSQL(row), pgx.Identifier{keys.ID.Name}.Sanitize(), pgx.Identifier{keys.Witness.Name}.Sanitize(), prefetchPages), id, secondary)
	if err != nil {
		return err
	}
	return keys.Scan(rows, func(r checkpoint.Row) error {
		l.present[r.WithOrigin(row.Generation(), 0)] = struct{}{}
		return nil
	})
}

// current returns the table's version of an event that has outdated columns. It returns the stream's
// version of any other event, and of one whose row was deleted.
func (x *session) current(ev *outbox.Event, rowErr *decoder.RowError) (*outbox.Event, *decoder.RowError, error) {
	switch {
	case !x.decoder.Outdated():
		return ev, rowErr, nil
	case x.txn.begin.FinalLSN >= x.origin.walEnd:
		return nil, nil, errColumnsChanged
	case !x.rereadLogged:
		x.rereadLogged = true
		x.log.Info("rows in the slot differ from the table: publishing the table's version of those that still exist", "cause", CauseReshaped)
	}
	stored, storedErr, err := x.reread(x.rowOf(ev), rowErr)
	if stored == nil {
		return ev, rowErr, err
	}
	return stored, storedErr, nil
}

// reread returns the row as the table has it now, or nil if the table cannot provide it.
// streamErr is why the stream's version is unusable, if it is.
func (x *session) reread(row checkpoint.Row, streamErr *decoder.RowError) (ev *outbox.Event, rowErr *decoder.RowError, err error) {
	if err := x.prepareReread(); err != nil {
		return nil, nil, err
	}
	keys := x.info.Model.Keys
	id, secondary := row.Keys()
	where, args := keys.MatchSQL("$1", "$2"), [][]byte{[]byte(id), []byte(secondary)}
	switch {
	case id == "":
		return nil, nil, nil
	case !row.IsComplete(): // the row was inserted before the event id column was added
		where, args = pgx.Identifier{x.outbox.Columns.ID}.Sanitize()+" = $1", args[:1]
	case keys.ID == keys.Witness && x.info.Model.IDArrayType() != "uuid[]" && streamErr == nil:
		// The id may have been reused after TRUNCATE, so accept only a row that the streamed
		// transaction wrote.
		where += fmt.Sprintf(" AND xmin = '%d'::xid", x.txn.begin.XID)
	case x.info.Model.ReusableIDs():
		where += fmt.Sprintf(" AND (xmin = '%d'::xid OR %s)", x.txn.begin.XID, x.info.IDGeneration.IsCurrentSQL(row.Generation()))
	}
	var found [][][]byte
	err = x.query(func(ctx context.Context, conn *pgx.Conn) error {
		result := conn.PgConn().ExecParams(ctx, x.lookup.sql+where+" LIMIT 1) o, LATERAL (SELECT "+x.lookup.large+" AS large) l", args, nil, nil, nil).Read()
		found = result.Rows
		return result.Err
	})
	switch {
	case postgres.IsPermissionDenied(err), postgres.IsUnsendableValue(err), err == nil && len(found) == 0:
		return nil, nil, nil
	case err != nil:
		return nil, nil, fmt.Errorf("read row %s from the table: %w", id, err)
	}
	large := string(found[0][0]) == "t"
	ev, err = x.lookup.rows.Row(found[0][1:], large)
	if err != nil && !errors.As(err, &rowErr) {
		return nil, nil, err
	}
	if large {
		ev.Size = x.shared.RowLimit + 1
	}
	return ev, rowErr, nil
}

func (x *session) prepareReread() (err error) {
	l := &x.lookup
	if l.rows != nil {
		return nil
	}
	if l.rows, err = decoder.NewRows(x.outbox.Table, x.outbox.Columns, x.info.Columns, x.info.Model.DecoderOptions); err != nil {
		return err
	}
	l.rows.In(x.info.Definition.Zone)
	r := table.NewProjection(x.outbox.Columns, l.rows.Columns(), x.shared.RowLimit)
	l.sql = fmt.Sprintf("/* walrelay:reread */ SELECT l.large, %s FROM (SELECT %s, %s AS stored FROM %s WHERE ", r.List, r.Names, r.Stored, x.outbox.Table.SQL())
	l.large = r.Large
	return nil
}
