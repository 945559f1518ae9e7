package reread

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strconv"
	"time"

	"github.com/jackc/pgx/v5"

	"walrelay/checkpoint"
	"walrelay/decoder"
	"walrelay/outbox"
	"walrelay/postgres"
	"walrelay/postgres/table"
)

// reader reads whole rows, and decodes them as the stream does.
type reader struct {
	Table
	lookup     *Lookup
	aheadBytes int // per query; the cache can hold twice as much

	// Set by prepare.
	rows          *decoder.Rows
	projection    table.Projection
	sql           string // selectSQL up to and including WHERE
	partitionedBy string // see settle.Target
}

// The columns of selectSQL.
const (
	pendingColumn = iota
	largeColumn
	xminColumn
	cminColumn
	xmaxColumn
	firstEventColumn
)

const versionSQL = "xmin AS walrelay_xmin, cmin AS walrelay_cmin, xmax AS walrelay_xmax"

// selectSQL returns the query for the rows that meet a condition. It requires prepare.
func (r *reader) selectSQL(where string, limit int) string {
	return fmt.Sprintf("%s%s LIMIT %d) o, LATERAL (SELECT %s AS large) l", r.sql, where, limit, r.projection.Large)
}

func (r *reader) prepare() (err error) {
	if r.rows != nil {
		return nil
	}

	r.rows, err = decoder.NewRows(r.Outbox.Table, r.Outbox.Columns, r.Info.Columns, r.Info.Model.DecoderOptions)
	if err != nil {
		return err
	}

	r.rows.In(r.Info.Definition.Zone)
	p := table.NewProjection(r.Outbox.Columns, r.rows.Columns(), r.Deps.RowLimit)
	r.sql = fmt.Sprintf("SELECT o.walrelay_pending, l.large, o.walrelay_xmin, o.walrelay_cmin, o.walrelay_xmax, %s "+
		"FROM (SELECT %s, %s AS stored, (%s) AS walrelay_pending, %s FROM %s o WHERE ",
		p.List, p.Names, p.Stored, r.Info.Model.PendingSQL("o"), versionSQL, r.Outbox.Table.SQL())
	r.projection = p
	r.partitionedBy = r.Outbox.SettleTarget(*r.Info).PartitionedBy
	return nil
}

// mayRepeatIDs reports whether the keys of a row can also select a later one, as a text id can.
func (r *reader) mayRepeatIDs() bool {
	model := &r.Info.Model
	return model.Keys.ID == model.Keys.SecondaryKey && !model.ReusableIDs() && model.IDArrayType() != "uuid[]"
}

// isSameRow reports whether stored is the streamed row that was created at that time, and not a later one with its id.
func (r *reader) isSameRow(stored storedRow, created time.Time) bool {
	if stored.sameXID || !r.mayRepeatIDs() {
		return true
	}
	return stored.event != nil && !created.IsZero() && stored.event.CreatedAt.Equal(created)
}

// readCommitted reads the row that transaction xid has inserted. It finds none if several rows have those keys. It first
// searches the partition for the row's creation time, because a lock on another one blocks a query of the whole table.
func (r *reader) readCommitted(row checkpoint.Row, created time.Time, xid uint32) (stored storedRow, err error) {
	stored, err = r.readInPartition(row, created, xid)
	if err != nil || stored.unknown || stored.event != nil || !r.knowsPartition(created) {
		return stored, err
	}
	return r.readWhere(row, created, xid, "")
}

// readInPartition is like readCommitted, but does not find a row of a partitioned table whose creation time has changed.
func (r *reader) readInPartition(row checkpoint.Row, created time.Time, xid uint32) (stored storedRow, err error) {
	if err := r.prepare(); err != nil {
		return stored, err
	}
	if !r.knowsPartition(created) {
		return r.readWhere(row, created, xid, "")
	}

	// PostgreSQL prunes by ALL, but does not use it for an index scan. A type without a time zone ignores the offset.
	at := created.In(cmp.Or(r.Info.Definition.Zone, time.UTC)).Format("2006-01-02 15:04:05.999999-07:00")
	return r.readWhere(row, created, xid, fmt.Sprintf(` AND %s = ALL ('{"%s"}')`, postgres.Ident(r.partitionedBy), at))
}

// knowsPartition reports whether the creation time selects a partition. It requires prepare.
func (r *reader) knowsPartition(created time.Time) bool {
	return r.partitionedBy != "" && created.Year() > 1 && created.Year() < 9999
}

// readWhere is readCommitted with an optional SQL conjunct, which starts with AND.
func (r *reader) readWhere(row checkpoint.Row, created time.Time, xid uint32, conjunct string) (stored storedRow, err error) {
	where := r.matchSQL(row) + conjunct
	snapshot, found, err := r.readWithSnapshot("committed-row", r.selectSQL(where, 2), row)
	if err == nil && len(found) > 1 && r.mayRepeatIDs() { // a published row can have the same id
		snapshot, found, err = r.readWithSnapshot("committed-row", r.selectSQL(fmt.Sprintf("%s AND xmin = '%d'::xid", where, xid), 2), row)
	}

	switch {
	case postgres.IsUnsendableValue(err):
		return stored, nil
	case err != nil:
		return stored, err
	case !snapshot.Sees(xid):
		return storedRow{unknown: true}, nil
	case len(found) != 1:
		return stored, nil
	}

	stored, err = r.storedRow(found[0])
	stored.sameXID = stored.xmin == xid
	if !r.isSameRow(stored, created) {
		return storedRow{}, err
	}
	if stored.pending {
		r.lookup.cache.ahead.last = snapshot
	}
	return stored, err
}

// readWithSnapshot runs a query that has the columns of selectSQL, and takes the keys of row as $1 and $2.
func (r *reader) readWithSnapshot(tag, query string, row checkpoint.Row) (snapshot *checkpoint.Snapshot, found [][][]byte, err error) {
	sql := "/* walrelay:" + tag + " */ SELECT CASE row_number() OVER () WHEN 1 THEN pg_current_snapshot()::text END, r.* " +
		"FROM (SELECT) one LEFT JOIN (" + query + ") r ON true"
	id, secondary := row.Keys()
	err = r.lookup.Query(func(ctx context.Context, conn *pgx.Conn) error {
		result := conn.PgConn().ExecParams(ctx, sql, [][]byte{[]byte(id), []byte(secondary)}, nil, nil, nil).Read()
		found = result.Rows
		return result.Err
	})
	if err != nil {
		return nil, nil, err
	}

	parsed, err := checkpoint.ParseSnapshot(string(found[0][0]))
	for i := range found {
		found[i] = found[i][1:]
	}
	if found[0][xminColumn] == nil {
		found = nil
	}
	return &parsed, found, err
}

// storedRow converts a result row of selectSQL, except for sameXID. The event is valid until the next call.
func (r *reader) storedRow(values [][]byte) (stored storedRow, err error) {
	xmin, err := strconv.ParseUint(string(values[xminColumn]), 10, 32)
	if err != nil {
		return stored, fmt.Errorf("read xmin: %w", err)
	}

	stored.xmin = uint32(xmin)
	stored.pending = string(values[pendingColumn]) == "t"
	stored.large = string(values[largeColumn]) == "t"
	stored.laterCommand = string(values[cminColumn]) != "0"
	stored.commandLost = string(values[xmaxColumn]) != "0"
	stored.event, stored.fault, err = r.decode(values)
	return stored, err
}

// decode converts a result row of selectSQL. The event is valid until the next call.
func (r *reader) decode(values [][]byte) (*outbox.Event, *decoder.RowError, error) {
	large := string(values[largeColumn]) == "t"
	ev, err := r.rows.Row(values[firstEventColumn:], large)
	fault, ok := errors.AsType[*decoder.RowError](err)
	if err != nil && !ok {
		return nil, nil, err
	}

	if large {
		ev.Size = r.Deps.RowLimit + 1
	}
	return ev, fault, nil
}
