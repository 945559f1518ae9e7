package batch

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"walrelay/checkpoint"
	"walrelay/decoder"
	"walrelay/delivery"
	"walrelay/internal/pgarray"
	"walrelay/outbox"
	"walrelay/postgres"
	"walrelay/postgres/leader"
	"walrelay/postgres/settle"
	"walrelay/postgres/statement"
	"walrelay/postgres/table"
)

// Query describes which rows a Reader reads, and in which order. The table's alias is l.
type Query struct {
	Tag   string // names the query in its comment; "poll" if empty
	Table outbox.Table
	Keys  settle.Keys
	Order []string // ORDER BY expressions
	Where string   // condition; may use $5, the filter of Read

	// Narrowed is a condition on $5 that replaces Where if Read gets a filter. It has a statement
	// of its own, so that it cannot affect the plan or the cost of the other reads.
	Narrowed string

	MinRows int // raises the row limit of a batch, for a query whose rows are not published

	FingerprintSQL string // expression whose value changes with the table definition
	Fingerprint    string // its value when the statement is prepared

	Columns        []decoder.Column
	DecoderOptions decoder.More
	Zone           *time.Location   // for timestamps without a time zone
	Projection     table.Projection // if empty, the columns that the decoder needs

	Check func(*outbox.Event) error // optional; an error makes the row unpublishable, and a *postgres.FatalError ends the batch
}

// PendingRows returns the query for the pending rows of an outbox, and their handler.
func PendingRows(o *table.Outbox, info table.Info) (Query, *OutboxRows) {
	rows := new(OutboxRows)
	q := Query{
		Table: o.Table, Keys: info.Model.Keys, Order: info.Model.Order, Where: o.PendingSQL(info),
		FingerprintSQL: o.FingerprintSQL(), Fingerprint: info.Definition.Fingerprint,
		Columns: info.Columns, DecoderOptions: info.Model.DecoderOptions, Zone: info.Definition.Zone,
	}
	if info.Model.ReusableIDs() { // end the session before it reads rows of another generation
		rows.generation = info.IDGeneration.Value
		q.FingerprintSQL = "case when " + info.IDGeneration.IsCurrentSQL(rows.generation) + " then " + q.FingerprintSQL + " end"
	}

	if unique := info.StillUniqueSQL(); unique != "" { // the next session checks each batch instead
		q.FingerprintSQL = "case when " + unique + " then " + q.FingerprintSQL + " end"
	}

	return q, rows
}

// Reader runs a Query.
type Reader struct {
	Conn      *LockedConn
	Unsettled []checkpoint.Pending // published rows that are locked, which the query excludes
	Took      time.Duration        // duration of the last query

	table     *Table
	query     Query
	statement statement.Prepared
	narrowed  *statement.Prepared // with Query.Narrowed; nil until it is needed
	decoder   *decoder.Rows
	buffer    valueBuffer // reused between batches
}

// NewReader prepares a query and its decoder.
func NewReader(ctx context.Context, conn *LockedConn, q Query) (*Reader, error) {
	t := conn.Table
	rows, err := decoder.NewRows(q.Table, t.Marking.Columns, q.Columns, q.DecoderOptions)
	if err != nil {
		return nil, &postgres.FatalError{Reason: err.Error()}
	}

	rows.In(q.Zone)
	if q.Projection.List == "" {
		q.Projection = table.NewProjection(t.Marking.Columns, rows.Columns(), t.Deps.RowLimit)
	}

	ctx, done := postgres.WithTimeout(ctx)
	defer done()

	prepared, err := statement.Prepare(ctx, conn.Conn, querySQL(q))
	if postgres.IsPermissionDenied(err) {
		return nil, t.Marking.PrivilegeError("SELECT", err)
	}
	if err != nil {
		return nil, fmt.Errorf("prepare the poll: %w", err)
	}

	conn.VerifiedAt = time.Now()
	return &Reader{Conn: conn, table: t, query: q, statement: prepared, decoder: rows}, nil
}

// forFilter returns the query that Read runs for a filter.
func (q Query) forFilter(filter []byte) Query {
	if filter != nil && q.Narrowed != "" {
		q.Where = q.Narrowed
	}
	return q
}

// statementFor returns the statement of forFilter, which it prepares if necessary.
func (r *Reader) statementFor(ctx context.Context, filter []byte) (*statement.Prepared, error) {
	if filter == nil || r.query.Narrowed == "" {
		return &r.statement, nil
	}

	if r.narrowed == nil {
		prepared, err := statement.Prepare(ctx, r.Conn.Conn, querySQL(r.query.forFilter(filter)))
		if err != nil {
			return nil, fmt.Errorf("prepare the poll: %w", err)
		}
		r.narrowed = &prepared
	}
	return r.narrowed, nil
}

// excludingSQL returns the condition of the query without the rows whose keys are in two array
// parameters. The id alone would not do: after a restore, it can belong to another event.
func (q Query) excludingSQL(ids, secondaries string) string {
	return fmt.Sprintf("%s and (%s) not in (select %s from %s w (id, event_id))", q.Where,
		q.Keys.ComparableSQL("l."+postgres.Ident(q.Keys.ID.Name), "l."+postgres.Ident(q.Keys.SecondaryKey.Name)),
		q.Keys.ComparableSQL("w.id", "w.event_id"), q.Keys.Unnest(ids, secondaries))
}

// querySQL returns the query for one batch. It is a single statement, so it has a single snapshot.
// $1 and $4 list the published, unsettled rows to exclude; $2 and $3 limit rows and bytes.
//
// It takes no row locks and does not use SKIP LOCKED, which would let a later row of a key overtake
// a locked one. It keeps no highest id, because a lower id may commit later; see pollFloor in package polling.
//
// The last four columns hold the backend pid, the table's fingerprint, whether the row has reached the byte
// limit, and its number. If no row matches, the first two are returned in a row of NULLs.
//
// An outer ORDER BY would copy every payload into a sort. The join with one row keeps the order without it.
// SQL does not promise that, so Read verifies the numbers.
func querySQL(from Query) string {
	r := from.Projection
	var orderKeys, places []string
	for i, order := range from.Order {
		orderKeys = append(orderKeys, fmt.Sprintf("%s as place%d", order, i))
		places = append(places, fmt.Sprintf("o.place%d", i))
	}

	rows := fmt.Sprintf(`select %s, %s, %s as stored from %s l
		where %s
		order by %s limit $2`,
		r.Names, strings.Join(orderKeys, ", "), r.Stored, from.Table.SQL(), from.excludingSQL("$1", "$4"), strings.Join(from.Order, ", "))
	return fmt.Sprintf(`/* walrelay:%s */
		select %s, l.large, s.pid, s.mark, l.filled, o.walrelay_number
		from (select pg_backend_pid() as pid, %s as mark) s left join (%s) on true`,
		cmp.Or(from.Tag, "poll"), r.List, from.FingerprintSQL, r.BatchSQL(rows, strings.Join(places, ", "), "$3"))
}

// Read returns the next batch, or nil if no row matches. It invalidates the previous batch. filter
// is the array $5, or nil if the query has none.
func (r *Reader) Read(ctx context.Context, filter []byte) (b *Batch, err error) {
	ctx, done := postgres.WithTimeout(ctx)
	defer done()

	prepared, err := r.statementFor(ctx, filter)
	if err != nil {
		return nil, err
	}

	maxRows, limit := r.limits()
	began := time.Now()
	columns := len(r.decoder.Columns())

	ids, secondaries := settle.KeyStrings(r.Unsettled)
	args := [][]byte{pgarray.Literal(ids), strconv.AppendInt(nil, int64(maxRows), 10), strconv.AppendInt(nil, limit, 10), pgarray.Literal(secondaries)}
	if filter != nil {
		args = append(args, filter)
	}

	result := prepared.Exec(ctx, args, nil)
	var mismatch error
	var first time.Time
	var filled bool
	var number []byte
	for n := int64(1); result.NextRow(); n++ {
		values := result.Values()
		if b == nil {
			mismatch = r.checkIdentity(values[columns+1], values[columns+2])
			if values[columns] == nil {
				break // empty result
			}
			first = time.Now()
			b = newBatch(columns, r.buffer)
		}

		number = strconv.AppendInt(number[:0], n, 10)
		if mismatch == nil && !bytes.Equal(values[columns+4], number) {
			mismatch = fmt.Errorf("poll: PostgreSQL returned row %s of a batch at position %d", values[columns+4], n)
		}

		// The query only estimates the sizes. Leave any excess to the next poll.
		filled = string(values[columns+3]) == "t"
		if len(b.buffer.arena) < int(limit) && mismatch == nil {
			b.add(values[:columns], string(values[columns]) == "t")
		}
	}

	_, err = result.Close()
	if b != nil {
		r.table.adaptByteLimit(len(b.buffer.arena), time.Since(first))
	}

	unsendable := err != nil && postgres.IsUnsendableValue(err) // the rows before the failing one have arrived
	if unsendable && b == nil && mismatch == nil {
		b, err = r.readUnsendable(ctx, filter, err)
	}
	if err != nil && !(unsendable && b != nil) {
		return nil, fmt.Errorf("poll: %w", err)
	}

	r.Took = time.Since(began)
	r.Conn.renewLease(began)

	if r.Took >= leader.PingInterval {
		if err := r.Conn.Ping(ctx); err != nil {
			return nil, err
		}
	}

	if mismatch != nil || b == nil {
		r.table.OnRead(0, r.Took)
		return nil, mismatch
	}

	r.table.OnRead(b.Len(), r.Took)
	if !statement.IsShared(r.Conn.Conn) { // thousands of pooled tables must not keep a buffer each
		r.buffer = b.buffer
	}

	b.More = unsendable || filled || b.Len() == maxRows || len(b.buffer.arena) >= int(limit)
	return b, b.open(r)
}

// readUnsendable returns a batch with only the next row, which PostgreSQL failed to send with err.
// It omits payload and headers. If another column cannot be sent, its non-ASCII bytes are escaped.
func (r *Reader) readUnsendable(ctx context.Context, filter []byte, err error) (*Batch, error) {
	small := r.query.Projection.Small
	list := make([]string, len(small))
	for i, value := range small {
		list[i] = fmt.Sprintf("encode(convert_to((%s)::text, getdatabaseencoding()), 'escape')", value)
	}

	values, readErr := r.readNext(ctx, filter, list)
	if values == nil {
		return nil, errors.Join(err, readErr)
	}

	for i := range small { // the key and topic must be exact, or the row would block the wrong ones
		if !bytes.ContainsRune(values[i], '\\') {
			continue
		}

		attempt := slices.Clone(list)
		attempt[i] = small[i]

		exact, readErr := r.readNext(ctx, filter, attempt)
		if exact != nil {
			list = attempt
			values = exact
		} else if !postgres.IsUnsendableValue(readErr) {
			return nil, errors.Join(err, readErr)
		}
	}

	b := newBatch(len(list), r.buffer)
	b.add(values, true)
	b.rows[0].fault = &delivery.UnsendableError{Err: err}
	return b, nil
}

// readNext returns the listed expressions for the row that the next poll would read first, or nil.
func (r *Reader) readNext(ctx context.Context, filter []byte, list []string) ([][]byte, error) {
	from := r.query.forFilter(filter)
	ids, secondaries := settle.KeyStrings(r.Unsettled)
	args := [][]byte{pgarray.Literal(ids), pgarray.Literal(secondaries)}
	where := strings.ReplaceAll(from.excludingSQL("$1", "$2"), "$5", "$3") + r.table.Marking.GuardSQL("AND")
	if filter != nil {
		args = append(args, filter)
	}

	sql := fmt.Sprintf("/* walrelay:unprintable */ select %s from (select %s from %s l where %s order by %s limit 1) o",
		strings.Join(list, ", "), from.Projection.Names, from.Table.SQL(), where, strings.Join(from.Order, ", "))
	result := r.Conn.PgConn().ExecParams(ctx, sql, args, nil, nil, nil).Read()
	if result.Err != nil {
		return nil, result.Err
	}
	if len(result.Rows) == 0 {
		return nil, nil
	}

	return result.Rows[0], nil
}

// limits returns the size of the next batch. The tables of a shared connection also share the memory
// for records in flight, and a table that waits for Kafka keeps its part.
func (r *Reader) limits() (rows int, bytes int64) {
	rows = r.table.MaxRows
	bytes = r.table.byteLimit()
	if statement.IsShared(r.Conn.Conn) {
		rows, bytes = shareOf(r.table.Deps.Publisher.FreeBytes(), rows, bytes)
	}
	return max(rows, r.query.MinRows), bytes
}

// A table may read a batch of this size even if no memory is free. The memory limit allows for that.
const (
	minSharedRows  = 32
	minSharedBytes = 16 << 10
)

// shareOf reduces the size of a batch according to the free memory.
func shareOf(free int64, rows int, bytes int64) (int, int64) {
	return min(rows, max(minSharedRows, int(free/2/rowOverhead))), min(bytes, max(minSharedBytes, free/2))
}

func (t *Table) byteLimit() int64 { return t.MaxBytes - t.slowBy }

// adaptByteLimit sizes the next poll by the transfer time of the last one. The advisory lock
// cannot be verified during a transfer, and a long transfer hits the statement timeout.
func (t *Table) adaptByteLimit(bytes int, took time.Duration) {
	limit := 2 * t.byteLimit()
	if took > leader.PingInterval {
		limit = int64(float64(bytes) * float64(leader.PingInterval/2) / float64(took))
	}
	t.slowBy = t.MaxBytes - max(1, min(limit, t.MaxBytes))
}

// checkIdentity verifies that the query ran on the session's backend and that the table definition
// is unchanged.
func (r *Reader) checkIdentity(pid, mark []byte) error {
	if string(pid) != strconv.Itoa(int(r.Conn.PID)) {
		return postgres.PoolerError(&r.table.Marking.Database.Config)
	}
	if string(mark) != r.query.Fingerprint {
		return delivery.ErrTableChanged
	}
	return nil
}
