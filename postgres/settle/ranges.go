package settle

import (
	"context"
	"errors"
	"fmt"
	"strconv"

	"github.com/jackc/pgerrcode"
	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgtype"

	"walrelay/checkpoint"
	"walrelay/outbox"
	"walrelay/postgres"
	"walrelay/postgres/searchpath"
	"walrelay/postgres/statement"
)

// In a backlog, nobody else uses the rows of a batch, so a statement can change them without locking each one first. It
// changes the whole batch or nothing, and leaves every other outcome to the general statement. Nearly consecutive integer
// ids with event ids are scanned as a range. Other keys are looked up one by one.

const (
	// MinRangeRows is the usual value of Target.MinRangeRows. Smaller batches mean that there is no backlog to speed up.
	MinRangeRows = 256

	maxRangeSpread  = 4  // ids in the range per row of the batch, because the scan also reads the other rows
	maxRangeBackoff = 63 // batches between two attempts, if all attempts fail
)

// rangeStatement is the statement of rangeSQL or lookupSQL, with the reused arguments of the former.
type rangeStatement struct {
	prepared statement.Prepared
	ready    bool
	skip     int // batches until the next attempt
	backoff  int // the value of skip after the next failure

	members, events []byte
}

func (r *rangeStatement) close(ctx context.Context) error {
	prepared := r.prepared
	*r = rangeStatement{}
	return prepared.Close(ctx)
}

// usesRanges reports whether a batch may be tried as a range or a lookup, for which the keys must identify a row without
// further checks. A table that is partitioned by time is excluded, because a range would lock all its partitions.
func (t Target) usesRanges() bool {
	return t.MinRangeRows > 0 && t.Generation == "" && !t.RequireUnique && t.PartitionedBy == ""
}

// rowSearch is how a statement of allOrNoneSQL finds the rows of its batch.
type rowSearch struct {
	name     string // shown in a comment of the statement
	table    string // replaces {table}
	with     string // optional CTEs, each followed by a comma
	size     string // the number of rows in the batch
	identity string // an expression that differs for each of them, as table row o
	source   string // what follows FROM in the first step: a row o for each row that can be changed
	match    string // the condition with which the second step finds those rows again
}

// freeSQL returns the condition that table row o is pending and has no xmax, so that nobody has locked it.
func (t Target) freeSQL() string { return "o.xmax = '0' " + t.unsettledSQL("") }

// allOrNoneSQL returns a statement that changes all rows of a batch or none, and returns whether it has changed them.
//
// A first step verifies that every row is visible and free. If one is changed or locked after that, the second step omits it, and the
// invalid cast undoes the statement. Identities are counted once, or two rows with the same keys could hide a missing one.
//
// A row that is locked between the second step's test and its change makes the statement wait, first for the tuple and then for
// the transaction. lock_timeout ends each wait after 50 ms, long before PostgreSQL would search for a deadlock.
//
// That timeout would also apply to triggers, and one that catches errors would silently lose its write. So the statement changes
// nothing if one could fire. That includes those of child tables, even for INSERT, because a mark can move its row.
func (t Target) allOrNoneSQL(search rowSearch) string {
	const onDelete, onUpdate = 1 << 3, 1 << 4 // bits of pg_trigger.tgtype
	hasTriggers := fmt.Sprintf(`exists (
		with recursive tree (member) as (select {oid} union select inhrelid from pg_inherits join tree on inhparent = member)
		select from pg_trigger where tgrelid = any (array(table tree))
		  and (tgtype & %d <> 0 or tgrelid <> {oid}))`, onDelete|onUpdate)

	sql := `/* walrelay:settle */ /* by ` + search.name + ` */
		with ` + search.with + `touched as (
			` + t.commandSQL() + `
			where ` + search.match + `{guard}
			  and (select case
				when ` + hasTriggers + ` then false
				when (select count(distinct ` + search.identity + `) from ` + search.source + `) <> ` + search.size + ` then false
				else set_config('lock_timeout', '50ms', true) is not null end)
			returning ` + search.identity + ` as id
		)
		select case count(distinct id) when ` + search.size + ` then 'true' when 0 then 'false'
			else 'walrelay will retry this batch, in which a row was locked or changed' end::boolean
		from touched`

	return t.expand(searchpath.WithUserPath(sql), "{table}", search.table, "{oid}", "to_regclass("+postgres.Literal(t.Table.SQL())+")::oid")
}

// rangeSQL returns the statement for a batch of $5 rows with integer ids. $1 and $2 are the lowest and the highest id. For each id
// between them, the bitmap $3 tells whether it is in the batch, and $4 has its event id.
func (t Target) rangeSQL() string {
	// CASE keeps the subscripts within their bounds, and the planner off the other indexes.
	inBatch := `o.{id} between $1::bigint and $2::bigint and case
		when o.{id} not between $1 and $2 then false
		when get_bit($3::bytea, o.{id} - $1) = 1 then o.{event_id} = ($4::uuid[])[o.{id} - $1 + 1] and ` + t.freeSQL() + `
		end`

	return t.allOrNoneSQL(rowSearch{
		name:     "range",
		table:    t.Table.SQL(),
		size:     "$5::bigint",
		identity: "o.{id}",
		source:   "{table} o where " + inBatch,
		match:    inBatch,
	})
}

// lookupSQL returns the statement for other keys, with the parameters of inputSQL. Each input row must match exactly one row.
// It finds none in a partitioned table, so that falls back to the general statement.
func (t Target) lookupSQL() string {
	found := `found (ctid) as materialized (
			select (select min(o.ctid) from {table} o where {same} and ` + t.freeSQL() + ` having count(*) = 1)
			from (` + t.inputSQL() + `) w
		), `

	return t.allOrNoneSQL(rowSearch{
		name:     "lookup",
		table:    "only " + t.Table.SQL(), // a ctid is unique only within one table
		with:     found,
		size:     "cardinality($1)",
		identity: "o.ctid",
		source:   "found o",
		match:    "o.ctid = any (array(table found)) and " + t.freeSQL(),
	})
}

// settleRange reports whether it has settled all rows. If it returns false and no error, it has changed none.
func (s *Settler) settleRange(ctx context.Context, rows []checkpoint.Pending) (settled bool, err error) {
	// A failure would abort a transaction block, and a shared connection must keep its shorter lock_timeout.
	if !s.usesRanges() || len(rows) < s.MinRangeRows || s.conn.PgConn().TxStatus() != txIdle || statement.IsShared(s.conn) {
		return false, nil
	}

	r := &s.ranges
	if r.skip > 0 {
		r.skip--
		return false, nil
	}

	if s.Keys.IsCompact() {
		args, dense := r.encode(rows)
		if !dense {
			return false, nil
		}
		const asText, asBinary = pgx.TextFormatCode, pgx.BinaryFormatCode
		settled, err = s.execRange(ctx, s.rangeSQL, args, asText, asText, asBinary, asBinary, asText)
	} else {
		ids, secondaries, format := s.keys.encode(rows)
		settled, err = s.execRange(ctx, s.lookupSQL, [][]byte{ids, secondaries}, format)
	}
	if settled {
		r.backoff = 0
		return true, nil
	}

	r.skip = r.backoff
	r.backoff = min(2*r.backoff+1, maxRangeBackoff)

	// The general statement meets a lasting error again. After a statement timeout, there is no time left for it.
	if refusal, ok := errors.AsType[*pgconn.PgError](err); ok && refusal.Code != pgerrcode.QueryCanceled && !s.conn.IsClosed() {
		return false, nil
	}
	return false, err
}

// txIdle is the status of a connection outside a transaction block.
const txIdle = 'I'

func (s *Settler) execRange(ctx context.Context, sql func() string, args [][]byte, formats ...int16) (settled bool, err error) {
	r := &s.ranges
	if !r.ready {
		r.prepared, err = statement.Prepare(ctx, s.conn, sql())
		if err != nil {
			return false, fmt.Errorf("prepare the statement: %w", err)
		}
		r.ready = true
	}

	result := r.prepared.Exec(ctx, args, formats).Read()
	if result.Err != nil {
		return false, result.Err
	}
	return string(result.Rows[0][0]) == "t", nil
}

// encode returns the arguments of rangeSQL, which are valid until the next call, unless the ids are too far apart. If an id
// occurs twice, the statement finds too few rows.
func (r *rangeStatement) encode(rows []checkpoint.Pending) (args [][]byte, dense bool) {
	low := rows[0].Row.RowID
	high := low
	for i := range rows {
		if rows[i].Row.Text != "" {
			return nil, false
		}
		low = min(low, rows[i].Row.RowID)
		high = max(high, rows[i].Row.RowID)
	}

	if uint64(high-low) >= uint64(maxRangeSpread*len(rows)) { // the difference can overflow an int64
		return nil, false
	}
	ids := int(high-low) + 1

	// The array has no NULL, because PostgreSQL could then find an element only by counting.
	var absent outbox.EventID
	r.members = append(r.members[:0], make([]byte, (ids+7)/8)...)
	r.events = appendArray(r.events[:0], pgtype.UUIDOID, ids)
	header := len(r.events)
	for range ids {
		r.events = appendUUID(r.events, absent)
	}

	const sizeLen, elementLen = 4, 4 + len(absent)
	for i := range rows {
		n := int(rows[i].Row.RowID - low)
		r.members[n/8] |= 1 << (n % 8)
		copy(r.events[header+n*elementLen+sizeLen:], rows[i].Row.EventID[:])
	}

	number := func(n int64) []byte { return strconv.AppendInt(nil, n, 10) }
	return [][]byte{number(low), number(high), r.members, r.events, number(int64(len(rows)))}, true
}
