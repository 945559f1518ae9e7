// Package reread reads the table's version of streamed rows, because the stream has only their inserts. Drafts and Outdated replace
// an event with its row, and Lookup tells whether the row exists or is marked. They belong to the stream goroutine, like Sampler.
// The settle goroutine has SampleCheck and HabitStore.
package reread

import (
	"context"
	"fmt"
	"time"

	"github.com/jackc/pgx/v5"

	"walrelay/checkpoint"
	"walrelay/decoder"
	"walrelay/delivery"
	"walrelay/outbox"
	"walrelay/postgres"
	"walrelay/postgres/deadletter"
	"walrelay/postgres/settle"
	"walrelay/postgres/table"
	"walrelay/replication/slotlifecycle"
)

// Table describes the outbox during a session. It is read-only.
type Table struct {
	Outbox *table.Outbox
	Info   *table.Info
	Deps   *delivery.Deps

	ReadsCommitted bool // see replication.Options
}

func (t Table) settles() bool { return t.Outbox.AfterPublish != checkpoint.Keep }

// Row is a streamed row. Rereading replaces Event and Fault.
type Row struct {
	Event    *outbox.Event     // nil for a row of another table
	Fault    *decoder.RowError // why Event is incomplete, or nil
	ID       checkpoint.Row
	XID      uint32 // of the inserting transaction
	Relation uint32 // the OID of its table, which may have been replaced since
	Outdated bool   // it predates a change of the columns

	compared bool // with the table, so a sample would show nothing new
}

// Lookup is the SQL connection of the stream goroutine. It is opened on first use and closed once the stream has caught up.
// It implements slotlifecycle.Lookup.
type Lookup struct {
	Table
	ctx     context.Context // ends when the session is aborted
	connect func(context.Context) (*pgx.Conn, error)
	resume  func() error

	conn      *pgx.Conn
	keptUntil time.Time // until then it stays open, although the stream has caught up
	cache     cache
}

// cache holds what has been read on a connection, and ends with it.
type cache struct {
	present map[checkpoint.Row]struct{} // rows that prefetch has seen in the outbox
	marked  map[checkpoint.Row]bool     // the results of IsMarked
	ids     map[string]bool             // all row ids of both tables; nil unless listIDs has found few
	listed  bool                        // listIDs has run
	ahead   readAhead
}

const (
	prefetchPages = 32
	prefetchLimit = 1 << 15 // rows in cache.present before it is emptied
	listLimit     = 1 << 12 // rows in cache.ids
)

// NewLookup does not connect. The replication connection is not served during a query, so resume runs after each.
func NewLookup(ctx context.Context, t Table, connect func(context.Context) (*pgx.Conn, error), resume func() error) *Lookup {
	return &Lookup{Table: t, ctx: ctx, connect: connect, resume: resume}
}

// Close closes the connection. The next query opens another.
func (l *Lookup) Close() {
	if l.conn != nil {
		postgres.Close(l.conn.PgConn())
		l.conn = nil
		l.cache = cache{}
	}
}

// CloseIfIdle closes the connection, unless the next events are likely to need it.
func (l *Lookup) CloseIfIdle(now time.Time) {
	if now.After(l.keptUntil) {
		l.Close()
	}
}

// keepFor spares the next events a new connection.
func (l *Lookup) keepFor(idle time.Duration) {
	if until := time.Now().Add(idle); until.After(l.keptUntil) {
		l.keptUntil = until
	}
}

// Query runs f on the lookup connection.
func (l *Lookup) Query(f func(context.Context, *pgx.Conn) error) (err error) {
	ctx, done := postgres.WithTimeout(l.ctx)
	defer done()

	if l.conn == nil {
		l.conn, err = l.connect(ctx)
		if err != nil {
			return err
		}
	}

	if err := f(ctx, l.conn); err != nil {
		return err
	}

	return l.resume()
}

// matchSQL returns the condition that selects the row, given its keys as $1 and $2.
func (t Table) matchSQL(row checkpoint.Row) string { return t.matchKeysSQL(t.Info.Model.Keys, row) }

func (t Table) matchKeysSQL(keys settle.Keys, row checkpoint.Row) string {
	match := keys.MatchSQL("$1", "$2") + t.Outbox.GuardSQL("AND")
	if t.Info.Model.ReusableIDs() {
		match += " AND " + t.Info.IDGeneration.IsCurrentSQL(row.Generation())
	}
	return match
}

// deadLetterKeys returns the keys under their names in the dead-letter table, which a rename in the outbox leaves unchanged.
func (t Table) deadLetterKeys() settle.Keys {
	columns := t.Deps.DeadLetters.Buffer.Columns()
	keys := t.Info.Model.Keys
	keys.ID.Name = columns.ID
	keys.SecondaryKey.Name = columns.EventID
	return keys
}

// InTable reports whether the outbox or its dead-letter table has the row.
func (l *Lookup) InTable(row checkpoint.Row) (found bool, err error) {
	if _, ok := l.cache.present[slotlifecycle.AsPolled(row)]; ok {
		return true, nil
	}

	if l.cache.ids != nil && !l.cache.ids[row.ID()] {
		return false, nil
	}

	is := l.matchSQL(row)
	sql := fmt.Sprintf("/* walrelay:in-table */ SELECT EXISTS (SELECT FROM %s WHERE %s)", l.Outbox.Table.SQL(), is)
	if on, _ := l.Deps.DeadLetters.Buffer.Enabled(); on {
		sql += " OR " + deadletter.For(l.Outbox).ExistsSQL(l.matchKeysSQL(l.deadLetterKeys(), row), row.Generation())
	}

	id, secondary := row.Keys()
	err = l.Query(func(ctx context.Context, conn *pgx.Conn) error {
		if err := conn.QueryRow(ctx, sql, id, secondary).Scan(&found); err != nil {
			return err
		}
		if !found {
			return l.listIDs(ctx, conn)
		}
		return l.prefetch(ctx, conn, row)
	})
	if err != nil {
		return false, fmt.Errorf("look up row %s: %w", id, err)
	}

	return found, nil
}

// IsMarked reports whether the outbox has the row, and that is not pending.
func (l *Lookup) IsMarked(row checkpoint.Row) (bool, error) {
	key := slotlifecycle.AsPolled(row)
	if marked, cached := l.cache.marked[key]; cached {
		return marked, nil
	}
	if present, err := l.InTable(row); !present { // it needs no query for each deleted row
		return false, err
	}

	if l.cache.marked == nil || len(l.cache.marked) > prefetchLimit {
		l.cache.marked = make(map[checkpoint.Row]bool)
	}

	pending := l.Info.Model.PendingSQL("o")
	err := l.Query(func(ctx context.Context, conn *pgx.Conn) error {
		if err := l.readNeighbours(ctx, conn, row, pending, func(r checkpoint.Row) { l.cache.marked[r] = false }); err != nil {
			return err
		}
		return l.readNeighbours(ctx, conn, row, "("+pending+") IS NOT TRUE", func(r checkpoint.Row) { l.cache.marked[r] = true })
	})
	if err != nil {
		return false, fmt.Errorf("look up the mark of row %s: %w", row.ID(), err)
	}
	return l.cache.marked[key], nil
}

// listIDs reads all row ids once, if there are few, so that further deleted rows need no query. The table
// of an application that deletes its rows is normally almost empty.
func (l *Lookup) listIDs(ctx context.Context, conn *pgx.Conn) error {
	if l.cache.listed {
		return nil
	}

	from := func(keys settle.Keys) string {
		return "SELECT format('%s', " + postgres.Ident(keys.ID.Name) + ") FROM " // unlike a cast, it prints the id as pgoutput does
	}
	sql := "/* walrelay:all-ids */ " + from(l.Info.Model.Keys) + l.Outbox.Table.SQL()
	if on, _ := l.Deps.DeadLetters.Buffer.Enabled(); on {
		sql += " UNION ALL " + from(l.deadLetterKeys()) + l.Outbox.Table.DeadLetters().SQL()
	}

	var id string
	ids := make(map[string]bool)
	l.cache.listed = true

	err := postgres.WithShortTimeout(ctx, conn, func(tx pgx.Tx) error {
		rows, _ := tx.Query(ctx, fmt.Sprintf("%s LIMIT %d", sql, listLimit)) // ForEachRow returns the error
		tag, err := pgx.ForEachRow(rows, []any{&id}, func() error { ids[id] = true; return nil })
		if err == nil && tag.RowsAffected() < listLimit {
			l.cache.ids = ids
		}
		return err
	})
	if postgres.IsTimeout(err) { // the table may have millions of dead rows
		return nil
	}

	return err
}

// prefetch caches the keys of the rows stored next to row, for which InTable is likely to be called
// next. After a long period of polling, one query per replayed row would delay new events for
// minutes. A TID range scan needs no index and works for every type of id.
func (l *Lookup) prefetch(ctx context.Context, conn *pgx.Conn, row checkpoint.Row) error {
	if l.cache.present == nil || len(l.cache.present) > prefetchLimit {
		l.cache.present = make(map[checkpoint.Row]struct{})
	}
	return l.readNeighbours(ctx, conn, row, "true", func(r checkpoint.Row) { l.cache.present[r] = struct{}{} })
}

// readNeighbours visits the rows o on the pages from that of row on, if they meet an SQL condition.
func (l *Lookup) readNeighbours(ctx context.Context, conn *pgx.Conn, row checkpoint.Row, where string, visit func(checkpoint.Row)) error {
	keys := l.Info.Model.Keys
	id, secondary := row.Keys()
	rows, err := conn.Query(ctx, fmt.Sprintf(`/* walrelay:neighbours */
WITH r AS MATERIALIZED (SELECT tableoid AS part, (ctid::text::point)[0]::bigint AS page FROM %[1]s WHERE %[2]s LIMIT 1)
SELECT concat(o.%[3]s), concat(o.%[4]s) FROM %[1]s o WHERE o.tableoid = (SELECT part FROM r) AND o.%[3]s IS NOT NULL AND o.%[4]s IS NOT NULL
  AND o.ctid >= (SELECT format('(%%s,0)', page)::tid FROM r) AND o.ctid < (SELECT format('(%%s,0)', page + %[5]d)::tid FROM r) AND %[6]s`,
		l.Outbox.Table.SQL(), l.matchSQL(row), pgx.Identifier{keys.ID.Name}.Sanitize(), pgx.Identifier{keys.SecondaryKey.Name}.Sanitize(),
		prefetchPages, where), id, secondary)
	if err != nil {
		return err
	}

	return keys.Scan(rows, func(r checkpoint.Row) error {
		visit(r.WithOrigin(row.Generation(), 0))
		return nil
	})
}
