package reread

import (
	"fmt"
	"time"

	"walrelay/checkpoint"
	"walrelay/delivery"
	"walrelay/postgres"
	"walrelay/replication/slotlifecycle"
)

const (
	aheadRows     = 2000 // per query
	aheadPages    = 256  // that a query reads if the ids have no order
	aheadOverhead = 400  // bytes per row, for its event and its entry in the map

	// aheadGrowth is how many rows a query may read for each event that was streamed since the last one. It bounds
	// the wasted work if the order of the table is not that of the commits.
	aheadGrowth = 8
)

// readAhead holds pending rows that the stream has yet to reach, so that a backlog of rows that are filled in needs few
// queries. It is only a cache: a row that it lacks is read alone.
type readAhead struct {
	rows   map[checkpoint.Row]aheadRow
	bytes  int
	events int                  // streamed since the last query
	last   *checkpoint.Snapshot // of the last query, if that has found its row pending
}

type aheadRow struct {
	storedRow
	snapshot *checkpoint.Snapshot
	bytes    int
}

// takeAhead removes a row from the cache. It returns the row if it was read after transaction xid had committed.
func (r *reader) takeAhead(row checkpoint.Row, created time.Time, xid uint32) (stored storedRow, found bool) {
	ahead := &r.lookup.cache.ahead
	ahead.events++
	if len(ahead.rows) == 0 {
		return stored, false
	}

	key := slotlifecycle.AsPolled(row)
	cached, found := ahead.rows[key]
	delete(ahead.rows, key)
	ahead.bytes -= cached.bytes
	cached.sameXID = cached.xmin == xid
	return cached.storedRow, found && cached.snapshot.Sees(xid) && r.isSameRow(cached.storedRow, created)
}

// readWithFollowing is like readCommitted. If the previous query could already have returned this row, the stream is
// lagging, so it also reads the following rows.
func (r *reader) readWithFollowing(row checkpoint.Row, created time.Time, xid uint32) (storedRow, error) {
	ahead := &r.lookup.cache.ahead
	last := ahead.last
	ahead.last = nil
	if last == nil || !last.Sees(xid) || !r.Info.HasUniqueKeys() {
		ahead.events = 0
		return r.readCommitted(row, created, xid)
	}

	snapshot, found, err := r.readWithSnapshot("following-rows", r.followingSQL(row, min(aheadGrowth*(ahead.events+1), aheadRows)), row)
	if err != nil && !postgres.IsUnsendableValue(err) {
		return storedRow{}, err
	}

	if ahead.rows == nil || ahead.bytes > r.aheadBytes { // the stream may never ask for these rows
		ahead.rows = make(map[checkpoint.Row]aheadRow)
		ahead.bytes = 0
	}
	for _, values := range found {
		stored, err := r.storedRow(values)
		if err != nil {
			return stored, err
		}
		if stored.event == nil {
			continue
		}

		stored.event = new(*stored.event)
		cached := aheadRow{stored, snapshot, aheadOverhead + delivery.Detach(stored.event)}
		key := checkpoint.RowOf(stored.event).WithOrigin(row.Generation(), 0)
		ahead.bytes += cached.bytes - ahead.rows[key].bytes
		ahead.rows[key] = cached
	}

	stored, cached := r.takeAhead(row, created, xid)
	ahead.events = 0
	if !cached {
		return r.readCommitted(row, created, xid)
	}
	ahead.last = snapshot
	return stored, nil
}

// followingSQL returns the query for a row and the pending rows after it, with the columns of selectSQL. Integer ids follow the
// order of the inserts. With other ids, the position in the table does, and CASE keeps the planner from preferring an index.
func (r *reader) followingSQL(row checkpoint.Row, limit int) string {
	table := r.Outbox.Table.SQL()
	first := func(value string) string {
		return fmt.Sprintf("(SELECT %s FROM %s WHERE %s LIMIT 1)", value, table, r.matchSQL(row))
	}

	order := postgres.Ident(r.Outbox.Columns.ID)
	where := fmt.Sprintf("%s AND %s >= %s", r.Outbox.PendingSQL(*r.Info), order, first(order))
	if !r.Info.Model.HasIntegerID() || !r.Info.Layout.OrderedIDs {
		order = "ctid"
		where = fmt.Sprintf("CASE WHEN %s THEN true END AND tableoid = %s AND ctid >= %s AND ctid < %s", r.Outbox.PendingSQL(*r.Info),
			first("tableoid"), first("ctid"), first(fmt.Sprintf("format('(%%s,0)', (ctid::text::point)[0]::bigint + %d)::tid", min(limit, aheadPages))))
	}

	p := r.projection.With("walrelay_xmin, walrelay_cmin, walrelay_xmax")
	rows := fmt.Sprintf("SELECT %s, %s AS stored, %s, %s AS walrelay_place FROM %s WHERE %s ORDER BY walrelay_place LIMIT %d",
		p.Names, p.Stored, versionSQL, order, table, where, limit)
	return fmt.Sprintf("SELECT true, l.large, o.walrelay_xmin, o.walrelay_cmin, o.walrelay_xmax, %s FROM %s",
		p.List, p.BatchSQL(rows, "o.walrelay_place", fmt.Sprint(r.aheadBytes)))
}
