package table

import (
	"context"
	"fmt"
	"math"

	"github.com/jackc/pgx/v5"

	"walrelay/postgres"
)

// Layout describes how pending rows can be found without reading the whole table.
type Layout struct {
	OrderedIDs bool // a B-tree index begins with the row id, so the table can be read in ranges
	Unindexed  bool // OrderedIDs, published rows stay in the table, and no index separates them
	Large      bool // Unindexed, with more than RangeRows rows according to the statistics

	// HOT is the layout of walrelay migrate up --hot: Unindexed, with free space in each page and
	// ids from an ordered sequence.
	HOT bool

	Sequence uint32 // see orderedSequenceSQL; 0 if there is none
	epoch    string // changes if the server restarts or the table is truncated or replaced
}

// orderedSequenceSQL selects the OID of the sequence of the column id in the table t, if that alone assigns
// the ids, does so in ascending order across all sessions, and may be read by this role.
const orderedSequenceSQL = `(SELECT s.seqrelid FROM pg_depend d JOIN pg_sequence s ON s.seqrelid = d.objid
  WHERE d.refclassid = 'pg_class'::regclass AND d.refobjid = t.oid AND d.refobjsubid = id.attnum AND d.deptype = 'i'
    AND id.attidentity = 'a' AND s.seqcache = 1 AND s.seqincrement > 0 AND NOT s.seqcycle AND NOT t.relhassubclass
    AND has_sequence_privilege(s.seqrelid, 'SELECT, USAGE'))`

// queueLayout reads the layout from the catalog, without locking the table.
func (o *Outbox) queueLayout(ctx context.Context, b *postgres.Batch, table uint32) func() (Layout, error) {
	columns := StatusColumns(o.Pending)
	if len(columns) == 0 {
		columns = []string{o.Columns.PublishedAt}
	}

	rows := b.Query(ctx, `/* walrelay:access */
SELECT EXISTS (SELECT FROM pg_index i JOIN pg_class k ON k.oid = i.indexrelid JOIN pg_am m ON m.oid = k.relam
               WHERE i.indrelid = t.oid AND i.indisvalid AND i.indpred IS NULL AND i.indkey[0] = id.attnum AND m.amname = 'btree'),
       EXISTS (SELECT FROM pg_index i JOIN pg_depend d ON d.classid = 'pg_class'::regclass AND d.objid = i.indexrelid AND d.refobjid = t.oid
               JOIN pg_attribute a ON a.attrelid = t.oid AND a.attnum = d.refobjsubid
               WHERE i.indrelid = t.oid AND i.indisvalid AND a.attname = ANY ($3::text[])),
       greatest(0, t.reltuples, (SELECT sum(p.reltuples) FROM pg_inherits h JOIN pg_class p ON p.oid = h.inhrelid WHERE h.inhparent = t.oid)) > $4::int,
       EXISTS (SELECT FROM pg_options_to_table(t.reloptions) WHERE option_name = 'fillfactor' AND option_value <> '100'),
       coalesce(`+orderedSequenceSQL+`, 0),
       concat_ws(' ', pg_postmaster_start_time(), t.oid, t.relfilenode)
FROM (SELECT) one LEFT JOIN pg_class t ON t.oid = $1::oid LEFT JOIN pg_attribute id ON id.attrelid = t.oid AND id.attname = $2`,
		table, o.Columns.ID, columns, RangeRows)

	return func() (l Layout, err error) {
		var indexed bool
		err = rows.Scan(&l.OrderedIDs, &indexed, &l.Large, &l.HOT, &l.Sequence, &l.epoch)
		if err != nil {
			return l, fmt.Errorf("read the indexes and storage parameters of %s: %w", o.Table, err)
		}

		l.Unindexed = l.OrderedIDs && !indexed && o.MarksRows()
		l.Large = l.Large && l.Unindexed
		l.HOT = l.HOT && l.Unindexed && l.Sequence != 0
		return l, nil
	}
}

const (
	tailIDs   = 10_000 // BacklogSQL covers at least this many of the highest ids
	probeRows = 1000   // this many consecutive published rows mark the start of a backlog
)

// BacklogSQL is like PendingSQL, but its cost does not depend on the number of published rows if
// ids are integers. On an unindexed table it covers only the highest ids, and doubles their number
// until published rows precede them. It can miss old rows, so it must not select rows to publish.
func (o *Outbox) BacklogSQL(info Info) string {
	if !info.Layout.Unindexed || !info.Model.HasIntegerID() {
		return o.PendingSQL(info)
	}

	// Without the upper bound, the planner expects a third of the table and scans all of it.
	return fmt.Sprintf(`%[3]s AND %[1]s <= (SELECT max(%[1]s) FROM %[2]s) AND %[1]s > (
  SELECT walrelay_tail.start FROM (
    SELECT greatest((SELECT max(%[1]s) FROM %[2]s) - %[4]d * 2::numeric ^ k, -9223372036854775808)::bigint `+
		`FROM generate_series(0, 51) k OFFSET 0) walrelay_tail (start)
  WHERE NOT EXISTS (SELECT FROM (SELECT %[3]s FROM %[2]s WHERE %[1]s <= walrelay_tail.start `+
		`ORDER BY %[1]s DESC LIMIT %[5]d) probe (pending) WHERE pending) LIMIT 1)`,
		postgres.Ident(o.Columns.ID), o.Table.SQL(), o.PendingSQL(info), tailIDs, probeRows)
}

// AllowsPollFloor reports whether polls use an index on pending rows, and rows become pending in the order of their ids.
// With a status column or row-level security, rows become pending after their insert in normal operation.
func (info Info) AllowsPollFloor() bool {
	l := info.Layout
	return l.Sequence != 0 && l.OrderedIDs && !l.Unindexed && info.Model.OrderedByID() && len(info.Model.pending) == 0 && !info.RowSecurity
}

// SequenceState describes Layout.Sequence. Its Filenode is 0 if that is no longer the table's ordered sequence.
type SequenceState struct {
	Filenode uint32
	Last     int64
}

// ReadSequence returns the present state of Layout.Sequence.
func (o *Outbox) ReadSequence(ctx context.Context, conn *pgx.Conn, info Info) (s SequenceState, err error) {
	err = postgres.Query(ctx, conn, `/* walrelay:last-id */
SELECT coalesce(q.relfilenode, 0), coalesce(pg_sequence_last_value(q.oid), $4::bigint)
FROM (SELECT) one LEFT JOIN pg_class q ON q.oid = $3::oid AND q.oid = (
  SELECT `+orderedSequenceSQL+` FROM pg_class t JOIN pg_attribute id ON id.attrelid = t.oid AND id.attname = $2 WHERE t.oid = $1::oid)`,
		info.TableOID, o.Columns.ID, info.Layout.Sequence, int64(math.MinInt64)).Scan(&s.Filenode, &s.Last)
	return s, err
}

// RangeRows is the number of rows that one statement of an incremental scan reads at most.
const RangeRows = 100_000
