package settle

import (
	"context"
	"fmt"
	"strings"

	"github.com/jackc/pgx/v5"

	"walrelay/checkpoint"
	"walrelay/outbox"
	"walrelay/postgres/deadletter/writesql"
	"walrelay/postgres/searchpath"
)

func (s *Settler) deadLetterSQL() writesql.Builder {
	to := s.deadLetters.columns
	idType, eventIDType := s.inputTypes()
	if to.IncludeMarked && s.rebuilt {
		to.Open = "(" + to.Open + " or w.position <> '')"
	}

	return writesql.Builder{
		Outbox:           s.Table.SQL(),
		DeadLetters:      s.Table.DeadLetters().SQL(),
		ID:               pgx.Identifier{to.ID}.Sanitize(),
		EventID:          pgx.Identifier{to.EventID}.Sanitize(),
		IDType:           idType,
		EventIDType:      eventIDType,
		Unique:           to.Unique,
		Names:            to.Names,
		Values:           to.Values,
		Key:              to.Key,
		Pending:          to.Open,
		SameRow:          s.sameRowSQL(),
		InStream:         to.InStream,
		FromRecord:       to.FromRecord,
		Guard:            s.Guard,
		IDOperators:      s.Keys.ID.Operators,
		EventIDOperators: s.Keys.SecondaryKey.Operators,
	}
}

// writeDeadLettersSQL writes dead letters and settles their rows in one statement.
func (s *Settler) writeDeadLettersSQL() string {
	b := s.deadLetterSQL()
	if s.After == checkpoint.Keep {
		return searchpath.WithUserPath(b.InsertOnly())
	}
	return "/* walrelay:hold */ " + strings.TrimPrefix(s.settleSQL(b.Input(), "ready", b.Insert(), "$10"), "/* walrelay:settle */")
}

// tryAgain is the outcome for a row that has to be passed to Settle again, although it is not locked.
const tryAgain = Locked

// deadLetterBatch holds the rows of one statement that writes dead letters. Its slices are parallel.
type deadLetterBatch struct {
	rows        []checkpoint.Pending
	deadLetters []DeadLetter
	records     []string // empty unless the row is deleted
	outcomes    []Outcome
	unstored    []bool // the row was already marked, and has no dead letter

	written int // the statement has stopped at this index, because that row is missing
}

// writeDeadLetters writes the dead letters of the rows with the indexes in due, and sets their outcomes in out.
func (s *Settler) writeDeadLetters(ctx context.Context, rows []checkpoint.Pending, out []Outcome, queued map[int]DeadLetter, due []int) error {
	if s.deadLetters.columns.Displace {
		due = distinctIDs(rows, due)
	}

	b := &deadLetterBatch{
		outcomes: make([]Outcome, len(due)),
		unstored: make([]bool, len(due)),
		written:  len(due),
	}
	for _, i := range due {
		b.rows = append(b.rows, rows[i])
		b.deadLetters = append(b.deadLetters, queued[i])
	}

	args, err := s.deadLetterArguments(ctx, b)
	if err != nil {
		return err
	}

	if s.deadLetters.columns.Displace {
		if err := s.displace(ctx, args); err != nil {
			return err
		}
	}

	if err := s.insertDeadLetters(ctx, b, args); err != nil {
		if explain := s.deadLetters.columns.Explain; explain != nil {
			err = explain(ctx, s.conn, b.records, err)
		}
		return fmt.Errorf("write %d dead letters: %w", len(due), err)
	}
	if err := s.findExisting(ctx, b); err != nil {
		return err
	}

	s.updateBuffer(b)
	for k, i := range due {
		out[i] = b.outcomes[k]
	}
	return nil
}

// deadLetterArguments returns the arrays for the parameters of writesql.Builder.Input.
func (s *Settler) deadLetterArguments(ctx context.Context, b *deadLetterBatch) ([]any, error) {
	var reasons, topics, positions, codes, messages, records []string
	var keys []*string
	encoding := s.conn.PgConn().ParameterStatus("server_encoding")
	for _, deadLetter := range b.deadLetters {
		var position, record string
		if deadLetter.Position != (outbox.Position{}) {
			position = deadLetter.Position.String()
		}
		if deadLetter.usesRecord() {
			record = string(deadLetter.record)
		}

		reasons = append(reasons, string(deadLetter.Reason))
		topics = append(topics, writesql.Storable(deadLetter.Topic, encoding))
		positions = append(positions, position)
		codes = append(codes, writesql.Storable(deadLetter.Code, encoding))
		messages = append(messages, writesql.Storable(deadLetter.Err, encoding))
		records = append(records, record)
		keys = append(keys, deadLetter.key)
	}

	if prepare := s.deadLetters.columns.Prepare; prepare != nil {
		if err := prepare(ctx, s.conn, records); err != nil {
			return nil, err
		}
	}

	b.records = records
	ids, events := KeyStrings(s.inputRows(b.rows))
	return []any{ids, events, reasons, topics, positions, codes, messages, records, keys}, nil
}

// insertDeadLetters runs the statement. A row for which it returns nothing keeps the outcome Touched.
func (s *Settler) insertDeadLetters(ctx context.Context, b *deadLetterBatch, args []any) error {
	result, err := s.conn.Query(ctx, s.writeDeadLettersSQL(), append(args, ordered(b.rows))...)
	if err != nil {
		return err
	}

	var n int
	var marked *bool
	var snapshot *string
	_, err = pgx.ForEachRow(result, []any{&n, &marked, &snapshot, nil}, func() error {
		switch {
		case n < 1 || n > len(b.rows):
			return fmt.Errorf("the server returned ordinal %d for a batch of %d rows", n, len(b.rows))
		case marked == nil:
			return b.setMissing(n-1, *snapshot)
		case *marked:
			b.outcomes[n-1] = Marked
		default:
			b.outcomes[n-1] = Locked
		}
		return nil
	})
	if err != nil {
		return err
	}
	return searchpath.Repin(ctx, s.conn.PgConn())
}

// setMissing sets the outcome of a row that the statement has not found in its snapshot.
func (b *deadLetterBatch) setMissing(k int, snapshotText string) error {
	if !b.deadLetters[k].usesRecord() {
		b.written = min(b.written, k)
	}

	snapshot, err := checkpoint.ParseSnapshot(snapshotText)
	if err != nil {
		return err
	}

	b.outcomes[k] = Invisible
	if xid := b.rows[k].XID; xid == 0 || snapshot.Sees(xid) {
		b.outcomes[k] = Removed
	}

	return nil
}

// updateBuffer removes the dead letters from the buffer that are written, or never will be.
func (s *Settler) updateBuffer(b *deadLetterBatch) {
	for k, deadLetter := range b.deadLetters {
		if deadLetter.gone && b.outcomes[k] != Marked {
			b.written = min(b.written, k) // this dead letter was not written, so no later one was
		}
	}

	for k, p := range b.rows {
		if b.outcomes[k] == RowGone && s.deadLetters.markRemoved(p.Row) {
			b.outcomes[k] = tryAgain // from the streamed copy
			s.rebuilt = true
		}

		switch {
		case b.outcomes[k] == RowGone && p.XID == 0:
			// The row was deleted after it was polled, so its dead letter can never be written.
			// Drop it from the queue, and have the blocked keys reloaded to unblock its key.
			s.deadLetters.finish(p.Row, b.deadLetters[k], RowGone)
			s.deadLetters.stale.Store(true)
		case b.unstored[k]:
			s.deadLetters.finish(p.Row, b.deadLetters[k], Marked)
		case k < b.written || b.outcomes[k] == Marked:
			s.deadLetters.finish(p.Row, b.deadLetters[k], Touched)
		}
	}
}

// findExisting corrects the outcomes of rows that were already marked or deleted, by looking up
// their dead letters, which an earlier process may have written. A deleted row without a dead
// letter becomes RowGone. Any other such row without an open dead letter must not block its key, so
// findExisting requests a reload of the blocked keys.
func (s *Settler) findExisting(ctx context.Context, b *deadLetterBatch) error {
	existing, err := s.lookUpDeadLetters(ctx, b)
	if err != nil {
		return fmt.Errorf("look up dead letters: %w", err)
	}

	for k, p := range b.rows {
		if !b.wasSettled(k) {
			continue
		}

		found, stored := existing[p.Row.WithOrigin(0, 0)]
		switch {
		case b.outcomes[k] == Removed && (!stored || s.replaces(p.Row, found)):
			b.outcomes[k] = RowGone
		case !stored && k > b.written && s.deadLetters.columns.IncludeMarked && p.XID != 0:
			b.outcomes[k] = tryAgain // it needs a dead letter, but the statement has stopped before it
		default:
			b.outcomes[k] = Marked
			b.unstored[k] = !stored
			if !found.open {
				s.deadLetters.markNeedless(p.Row)
			}
		}
	}
	return nil
}

// wasSettled reports whether a row was marked or deleted before the statement.
func (b *deadLetterBatch) wasSettled(k int) bool {
	return b.outcomes[k] == Marked || b.outcomes[k] == Removed
}

// storedDeadLetter is a result of writesql.Builder.Lookup.
type storedDeadLetter struct {
	open        bool
	replaceable *string
}

// lookUpDeadLetters returns the dead letters of the rows that were settled before the statement.
func (s *Settler) lookUpDeadLetters(ctx context.Context, b *deadLetterBatch) (map[checkpoint.Row]storedDeadLetter, error) {
	var settled []checkpoint.Pending
	for k, p := range b.rows {
		if b.wasSettled(k) {
			settled = append(settled, p)
		}
	}
	if len(settled) == 0 {
		return nil, nil
	}

	ids, events := KeyStrings(settled)
	result, err := s.conn.Query(ctx, s.deadLetterSQL().Lookup(s.Keys.Unnest("$1", "$2")), ids, events)
	if err != nil {
		return nil, err
	}

	all := make(map[checkpoint.Row]storedDeadLetter)
	var found storedDeadLetter
	add := func(row checkpoint.Row) error {
		all[row] = found
		return nil
	}

	return all, s.Keys.Scan(result, add, &found.open, &found.replaceable)
}

// replaces reports whether the stored dead letter of a deleted row is that of an earlier version of its event.
func (s *Settler) replaces(row checkpoint.Row, stored storedDeadLetter) bool {
	deadLetter := s.deadLetters.Get(row)
	hasUnusedCopy := deadLetter.record != nil && !deadLetter.usesRecord()
	return hasUnusedCopy && !s.deadLetters.columns.Displace && writesql.Replaces(deadLetter.Position.String(), stored.replaceable)
}
