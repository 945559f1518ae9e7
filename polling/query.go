package polling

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
	"walrelay/internal/conn/postgres"
	"walrelay/internal/engine/delivery"
	"walrelay/internal/store/table"
	"walrelay/outbox"
)

// Names of the prepared statements that read rows.
const (
	pollName = "walrelay poll"
	copyName = "walrelay copy"

	deadLettersName = "walrelay letters"
	routesName      = "walrelay routes"
)

// statement is the prepared query of a session.
type statement struct {
	name   string
	from   selection
	rows   *decoder.Rows // decodes the result
	filter []byte        // array parameter $4: row ids for Copy, an idRange, or paused topics for dead letters
}

// selection describes which rows a statement reads, and in which order. The table's alias is l.
type selection struct {
	tag   string // names the query in its comment; "poll" if empty
	table outbox.Table
	id    string   // quoted row id column
	ids   string   // array type of the row id
	order []string // ORDER BY expressions
	where string   // condition; may use $4

	fingerprintSQL string         // expression whose value changes with the table definition
	fingerprint    string         // its value when the statement was prepared
	zone           *time.Location // for timestamps without a time zone

	projection table.Projection
	generation checkpoint.Generation // of the row ids in the outbox
}

// pendingRows selects the pending outbox rows. If byID is set, $4 restricts them to a list of ids.
func pendingRows(o *table.Outbox, v table.Info, byID bool) selection {
	s := selection{table: o.Table, id: postgres.Ident(o.Columns.ID), ids: v.Model.IDArrayType(), order: v.Model.Order, where: o.PendingSQL(v), fingerprintSQL: o.FingerprintSQL(), fingerprint: v.Definition.Fingerprint, zone: v.Definition.Zone}
	if v.Model.ReusableIDs() { // end the session before it reads rows of another generation
		s.generation = v.IDGeneration.Value
		s.fingerprintSQL = "case when " + v.IDGeneration.IsCurrentSQL(s.generation) + " then " + s.fingerprintSQL + " end"
	}
	if byID {
		s.where += " and l." + s.id + " = any($4::" + s.ids + ")"
	}
	return s
}

// querySQL returns the query for one batch. It is a single statement, so it has a single snapshot.
// $1 lists the published, unsettled ids to exclude; $2 and $3 limit rows and bytes.
//
// It takes no row locks and does not use SKIP LOCKED, which would let a later row of a key overtake
// a locked one. It keeps no highest id, because a lower id may commit later.
//
// The byte limit uses stored sizes, which avoids detoasting. The last two columns hold the backend
// pid and the table's fingerprint. If no row matches, they are returned in a row of NULLs.
func querySQL(from selection) string {
	r := from.projection
	var orderKeys, q, o []string
	for i, order := range from.order {
		orderKeys, q, o = append(orderKeys, fmt.Sprintf("%s as place%d", order, i)), append(q, fmt.Sprintf("q.place%d", i)), append(o, fmt.Sprintf("o.place%d", i))
	}
	return fmt.Sprintf(`/* walrelay:%[14]s */
		select %[1]s, l.large, s.pid, s.mark
		from (select pg_backend_pid() as pid, %[8]s as mark) s left join ((
			select q.*, sum(q.stored) over (order by %[10]s rows between unbounded preceding and 1 preceding) as before
			from (
				select %[3]s, %[11]s, %[4]s as stored from %[5]s l
				where %[6]s and l.%[9]s not in (select unnest($1::%[13]s))
				order by %[2]s limit $2
			) q
		) o cross join lateral (select %[7]s as large offset 0) l) on coalesce(o.before, 0) < $3
		order by %[12]s`,
		r.List, strings.Join(from.order, ", "), r.Names, r.Stored, from.table.SQL(), from.where, r.Large, from.fingerprintSQL, from.id,
		strings.Join(q, ", "), strings.Join(orderKeys, ", "), strings.Join(o, ", "), from.ids, cmp.Or(from.tag, "poll"))
}

// poll reads one batch, or returns nil if no row matches. more reports that rows may remain.
func (x *session) poll(ctx context.Context) (b *batch, more bool, err error) {
	ctx, done := postgres.WithTimeout(ctx)
	defer done()
	x.notices.received = false // later commits send a new notification
	began := time.Now()
	args := [][]byte{x.unsettledIDs(), strconv.AppendInt(nil, int64(x.source.cfg.BatchRows), 10), strconv.AppendInt(nil, x.source.carried.bytes, 10)}
	if x.statement.filter != nil {
		args = append(args, x.statement.filter)
	}
	columns := len(x.statement.rows.Columns())
	result := x.conn.PgConn().ExecPrepared(ctx, x.statement.name, args, nil, nil)
	var mismatch error
	seen, full, limit := 0, false, x.source.carried.bytes
	var first time.Time
	for result.NextRow() {
		values := result.Values()
		if seen == 0 {
			mismatch = x.checkIdentity(values[columns+1], values[columns+2])
		}
		if values[columns] == nil {
			break // empty result
		}
		if seen++; seen == 1 {
			first = time.Now()
			b = newBatch(x.source.cfg.BatchRows, columns, x.buffer)
			b.record = x.record
		}
		// Compressed values can exceed the limit once expanded. Leave the rest to the next poll.
		if full = full || len(b.buffer.arena) >= int(limit); !full && mismatch == nil {
			b.add(values[:columns], string(values[columns]) == "t")
		}
	}
	_, err = result.Close()
	if b != nil {
		x.adaptBatchBytes(len(b.buffer.arena), time.Since(first))
	}
	unsendable := err != nil && postgres.IsUnsendableValue(err) // the rows before the failing one have arrived
	if unsendable && b == nil && mismatch == nil {
		b, err = x.readUnsendable(ctx, err)
	}
	if err != nil && !(unsendable && b != nil) {
		return nil, false, fmt.Errorf("poll: %w", err)
	}
	x.took = time.Since(began)
	if x.renewLease(began); x.took >= pingEvery {
		if err := x.ping(ctx); err != nil {
			return nil, false, err
		}
	}
	x.source.metrics.polls.Inc()
	x.source.metrics.batchSeconds.Observe(x.took.Seconds())
	if mismatch != nil || b == nil {
		return nil, false, mismatch
	}
	x.buffer = b.buffer
	x.source.metrics.batchRows.Observe(float64(len(b.rows)))
	if err := b.open(x.shared); err != nil {
		return nil, false, err
	}
	return b, full || unsendable || seen == x.source.cfg.BatchRows || len(b.buffer.arena) >= int(limit)/2, nil
}

// readUnsendable returns a batch with only the next row, which PostgreSQL failed to send with err.
// It omits payload and headers. If another column cannot be sent, its non-ASCII bytes are escaped.
func (x *session) readUnsendable(ctx context.Context, err error) (*batch, error) {
	small := x.statement.from.projection.Small
	list := make([]string, len(small))
	for i, value := range small {
		list[i] = fmt.Sprintf("encode(convert_to((%s)::text, getdatabaseencoding()), 'escape')", value)
	}
	values, readErr := x.readNext(ctx, list)
	if values == nil {
		return nil, errors.Join(err, readErr)
	}
	for i := range small { // the key and topic must be exact, or the row would block the wrong ones
		if !bytes.ContainsRune(values[i], '\\') {
			continue
		}
		attempt := slices.Clone(list)
		attempt[i] = small[i]
		exact, readErr := x.readNext(ctx, attempt)
		if exact != nil {
			list, values = attempt, exact
		} else if !postgres.IsUnsendableValue(readErr) {
			return nil, errors.Join(err, readErr)
		}
	}
	b := newBatch(1, len(list), x.buffer)
	b.record = x.record
	b.add(values, true)
	b.rows[0].fault = &delivery.UnsendableError{Err: err}
	return b, nil
}

// readNext returns the listed expressions for the row that the next poll would read first, or nil.
func (x *session) readNext(ctx context.Context, list []string) ([][]byte, error) {
	from := x.statement.from
	args := [][]byte{x.unsettledIDs()}
	where := strings.ReplaceAll(from.where, "$4", "$2") + " and l." + from.id + " not in (select unnest($1::" + from.ids + "))"
	if x.statement.filter != nil {
		args = append(args, x.statement.filter)
	}
	sql := fmt.Sprintf("/* walrelay:unprintable */ select %s from (select %s from %s l where %s order by %s limit 1) o",
		strings.Join(list, ", "), from.projection.Names, from.table.SQL(), where, strings.Join(from.order, ", "))
	result := x.conn.PgConn().ExecParams(ctx, sql, args, nil, nil, nil).Read()
	if result.Err != nil || len(result.Rows) == 0 {
		return nil, result.Err
	}
	return result.Rows[0], nil
}

// adaptBatchBytes sizes the next poll by the transfer time of the last one. The advisory lock
// cannot be verified during a transfer, and a long transfer hits the statement timeout.
func (x *session) adaptBatchBytes(bytes int, took time.Duration) {
	limit := 2 * x.source.carried.bytes
	if took > pingEvery {
		limit = int64(float64(bytes) * float64(pingEvery/2) / float64(took))
	}
	x.source.carried.bytes = max(1, min(limit, int64(x.source.cfg.BatchBytes)))
}

// checkIdentity verifies that the query ran on the session's backend and that the table definition
// is unchanged.
func (x *session) checkIdentity(pid, mark []byte) error {
	if string(pid) != strconv.Itoa(int(x.pid)) {
		return postgres.PoolerError(&x.outbox.Database.Config)
	}
	if string(mark) != x.statement.from.fingerprint {
		return fmt.Errorf("table %s or its publication has changed: restarting the session", x.outbox.Table)
	}
	return nil
}

func (x *session) unsettledIDs() []byte {
	ids := make([]string, len(x.unsettled))
	for i, p := range x.unsettled {
		ids[i] = p.Row.ID()
	}
	return arrayLiteral(ids)
}
