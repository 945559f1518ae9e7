// Package settle marks published rows or deletes them, and writes dead letters in the same statement.
// Users may not rely on this package.
package settle

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"walrelay/checkpoint"
	"walrelay/outbox"
	"walrelay/postgres"
	"walrelay/postgres/searchpath"
	"walrelay/postgres/statement"
)

// Outcome is the result of trying to settle a row.
type Outcome uint8

const (
	Touched   Outcome = iota // settled: this statement marked or deleted it
	Marked                   // settled: it was already marked
	Locked                   // retry: locked, or deferred by an earlier row of its key
	Invisible                // retry: its transaction is not visible yet; see Snapshot.Sees
	Removed                  // settled: the application deleted it
	RowGone                  // deleted before its dead letter was written, and no copy exists
)

func (o Outcome) String() string {
	switch o {
	case Touched:
		return "touched"
	case Marked:
		return "marked"
	case Locked:
		return "locked"
	case Invisible:
		return "invisible"
	case Removed:
		return "removed"
	case RowGone:
		return "unkept"
	}
	return "outcome " + strconv.Itoa(int(o))
}

// Settler marks or deletes published rows and writes dead letters. It lives as long as its
// connection and is not safe for concurrent use. It opens no transaction, so each statement has its
// own snapshot.
type Settler struct {
	Target
	conn        *pgx.Conn
	deadLetters *DeadLetterBuffer // nil if dead-lettering is disabled
	statement   statement.Prepared
	prepared    bool
	hinted      hintedStatement
	ranges      rangeStatement
	rebuilt     bool // a dead letter is written from the streamed copy of a deleted row
	keys        keyArrays
	oldest      map[checkpoint.KeyHash]checkpoint.Row // the oldest unsettled row of each key
}

// Target describes the table in which a Settler settles rows.
type Target struct {
	Table outbox.Table
	Keys  Keys
	After checkpoint.AfterPublish
	Open  func(row string) string // returns the SQL condition that the row alias is pending
	Mark  string                  // SQL assignments that mark a row as published
	ByID  bool                    // an index begins with the row id

	// MinRangeRows is the size from which a batch may be settled without row locks; see ranges.go. It must be 0,
	// which means never, unless a B-tree index begins with the row id.
	MinRangeRows int

	Generation string // SQL expression for the current Generation; empty if ids are not reusable
	Guard      string // optional SQL conjunct, starting with AND, that fails if Table has become the name of another table
	Policies   bool   // row-level security applies, and the caller has verified that it hides no row

	// RequireUnique makes the statement fail with SQLSTATE 21000 if Keys match several pending rows, whether or not they are locked.
	RequireUnique bool

	// PartitionedBy names the column of the rows' creation time if it is a partition key. Zone applies if its type has no time zone.
	PartitionedBy string
	Zone          *time.Location

	daysSQL string // optional SQL conjunct, starting with AND, that restricts the statement to some days; see partitions.go
}

// TimestampTarget describes a table with a bigint id and a uuid event id, whose rows are pending
// while cols.PublishedAt is NULL.
func TimestampTarget(table outbox.Table, cols outbox.Columns, after checkpoint.AfterPublish) Target {
	mark := postgres.Ident(cols.PublishedAt)
	return Target{Table: table, Keys: Keys{Key{Name: cols.ID, Type: "bigint"}, Key{Name: cols.EventID, Type: "uuid"}}, After: after,
		Open: func(row string) string { return row + "." + mark + " is null" }, Mark: mark + " = now()"}
}

// settings are applied to the connection before the first statement.
//
// A commit must be on the primary's disk before the LSN is confirmed, but must not wait for
// synchronous standbys, because this relay may be one.
//
// SKIP LOCKED skips only row locks, so lock_timeout bounds the wait for a LOCK TABLE. Read
// committed avoids serialization failures on concurrently updated rows. With row_security off, a
// policy raises an error instead of making a row look deleted; searchpath.SetUserSQL exempts triggers.
//
// The planner settings force index scans. The statistics of a queue table are unreliable, and a
// plan made for the empty table stays in use as it grows.
const settings = `
	set synchronous_commit = local;
	set lock_timeout = '2s';
	set default_transaction_isolation = 'read committed';
	set row_security = off;
	set plan_cache_mode = force_generic_plan;
	set enable_seqscan = off;
	set jit = off`

// NewSettler returns a Settler without contacting the server. With Keep it only writes dead letters.
func NewSettler(conn *pgx.Conn, target Target, deadLetters *DeadLetterBuffer) *Settler {
	id, secondary := target.inputTypes()
	keys := keyArrays{uuids: id == "uuid" && secondary == "uuid"}
	return &Settler{Target: target, conn: conn, deadLetters: deadLetters, keys: keys, oldest: make(map[checkpoint.KeyHash]checkpoint.Row)}
}

// inputSQL returns the query that expands the statement's key arrays into numbered rows.
func (t Target) inputSQL() string {
	id, secondary := t.inputTypes()
	return fmt.Sprintf("select * from unnest($1::%s[], $2::%s[]) with ordinality as w (id, event_id, n)", id, secondary)
}

// settleSQL builds the settle statement. It is a single statement so that all parts share one
// snapshot. It returns a result row for each input row that it did not change, usually none.
//
// The planner cannot flatten the lateral subqueries into joins (one locks rows, the other has an
// OFFSET), so each row is an index lookup regardless of statistics. Locked rows are then addressed
// by tableoid and ctid, since a ctid is unique only within a partition. IS TRUE keeps the IN a
// hashed filter.
//
// If a row is updated between the snapshot and the lock, the locked version is not in the snapshot.
// The row is then reported as locked and retried. Checking that takes a second lookup, which is
// skipped for versions older than every transaction that the snapshot considers running. Likewise,
// comparing the number of changed rows only saves the lookups for the result if all were changed.
//
// wanted is the query for the input rows, ready names the subset that may be changed, and letters
// holds the CTEs that write their dead letters, if any. If the boolean SQL parameter allOrNone is true, no
// row is changed unless all can be. The last result column shows which rows could have been.
func (t Target) settleSQL(wanted, ready, deadLetters, allOrNone string) string {
	marked := "false"
	if t.skipsMarked(deadLetters) {
		marked = "(" + t.Open("o") + ") is not true"
	}

	untouched := "(" + t.Keys.ComparableSQL("w.id", "w.event_id") + ") not in (select " + t.Keys.ComparableSQL("id", "event_id") + " from touched)"
	if t.Generation != "" { // after a sequence restart, two input rows can have the same id
		untouched = "(w.id not in (select id from touched) or w.n not in (select n from locked))"
	}

	allowed := "(not " + allOrNone + "::boolean or (select count(distinct n) from available) = cardinality($1))"
	statement := `/* walrelay:settle */` + t.changeSQL(wanted, ready, deadLetters, allowed) + `
		select w.n, present.marked, case when present.marked is null then pg_current_snapshot()::text end,
			w.n in (select n from available)
		from wanted w left join lateral (
			select ` + marked + ` as marked from {table} o
			where {same}{days}
			offset 0
		) present on true
		where (select count(*) from touched) < cardinality($1){guard}
		  and ` + untouched

	return t.expand(searchpath.WithUserPath(statement))
}

// sameRowSQL returns the condition that table row o is input row w. If the id is indexed, IS TRUE
// keeps the planner off the event id's index, whose random values have poor locality.
func (t Target) sameRowSQL() string {
	secondary := t.Keys.SecondaryKey.Operators.Equal("o."+postgres.Ident(t.Keys.SecondaryKey.Name), "w.event_id")
	if t.ByID {
		secondary = "(" + secondary + ") is true"
	}
	if t.Generation != "" {
		secondary = t.sameOriginSQL()
	}
	return t.Keys.ID.Operators.Equal("o."+postgres.Ident(t.Keys.ID.Name), "w.id") + " and " + secondary
}

// Settle settles the rows and appends their outcomes to out, in order. On success the changes are
// committed. After an error the outcomes are unknown and the connection may be closed.
//
// All Locked and Invisible rows must be passed again, oldest first. Until then later rows of their
// keys are reported as Locked; see Tracker.OrderBy.
func (s *Settler) Settle(ctx context.Context, rows []checkpoint.Pending, out []Outcome) ([]Outcome, error) {
	if len(rows) == 0 {
		return out, nil
	}

	first := len(out)
	for range rows {
		out = append(out, untried)
	}

	err := s.Prepare(ctx)
	switch {
	case err != nil:
	case s.After == checkpoint.Keep:
		err = s.settleKept(ctx, rows, out[first:])
	default:
		err = s.settleInParts(ctx, rows, out[first:])
	}

	if err != nil && !postgres.IsLockTimeout(err) {
		return out[:first], fmt.Errorf("settle %d rows: %w", len(rows), err)
	}

	s.recordUnsettled(rows, out[first:])
	return out, nil
}

// exec executes a settle statement once. If it fails, all rows are untried.
func (s *Settler) exec(ctx context.Context, prepared statement.Prepared, rows []checkpoint.Pending, out []Outcome, allOrNone bool) error {
	setAll(out, Touched)

	ids, events, format := s.keys.encode(s.inputRows(rows))
	result := prepared.Exec(ctx, [][]byte{ids, events, strconv.AppendBool(nil, allOrNone)}, []int16{format, format, pgx.TextFormatCode})
	var decodeErr error
	for result.NextRow() {
		if err := readOutcome(result.Values(), rows, out); decodeErr == nil {
			decodeErr = err
		}
	}

	if err := s.closeResult(ctx, result); err != nil {
		setAll(out, untried)
		return err
	}

	return decodeErr
}

func setAll(out []Outcome, to Outcome) {
	for i := range out {
		out[i] = to
	}
}

// closeResult reads the end of a statement's result, and pins the search_path again.
func (s *Settler) closeResult(ctx context.Context, result *pgconn.ResultReader) error {
	if _, err := result.Close(); err != nil {
		return err
	}
	return searchpath.Repin(ctx, s.conn.PgConn())
}

// Prepare configures the connection and prepares the statement. Settle calls it if necessary.
func (s *Settler) Prepare(ctx context.Context) error {
	if s.prepared {
		return nil
	}

	sql := settings
	if s.Policies {
		sql += "; set row_security = on"
	}

	if err := statement.Configure(ctx, s.conn, sql); err != nil {
		return fmt.Errorf("configure the connection: %w", err)
	}

	if s.After != checkpoint.Keep {
		prepared, err := statement.Prepare(ctx, s.conn, s.settleSQL(s.inputSQL(), "wanted", "", "$3"))
		if err != nil {
			return fmt.Errorf("prepare the statement: %w", err)
		}
		s.statement = prepared
	}

	s.prepared = true
	return nil
}

// Close deallocates the prepared statements. Settlers of the same Target and connection share them.
func (s *Settler) Close(ctx context.Context) error {
	s.prepared = false
	return errors.Join(s.hinted.close(ctx), s.ranges.close(ctx), s.statement.Close(ctx))
}

// readOutcome decodes one result row of the settle statement into out. Its columns are the ordinal,
// whether the row is marked (NULL if absent), the snapshot (if absent), and whether the row could
// have been changed.
func readOutcome(values [][]byte, rows []checkpoint.Pending, out []Outcome) error {
	n, err := strconv.Atoi(string(values[0]))
	if err != nil || n < 1 || n > len(rows) {
		return fmt.Errorf("the server returned ordinal %q for a batch of %d rows", values[0], len(rows))
	}

	switch {
	case values[1] == nil:
		snapshot, err := checkpoint.ParseSnapshot(string(values[2]))
		if err != nil {
			return err
		}
		out[n-1] = Invisible
		if xid := rows[n-1].XID; xid == 0 || snapshot.Sees(xid) {
			out[n-1] = Removed
		}
	case string(values[3]) == "t":
		out[n-1] = untried
	case string(values[1]) == "t":
		out[n-1] = Marked
	default:
		out[n-1] = Locked
	}

	return nil
}
