package checkpoint

import (
	"context"
	"fmt"
	"strings"

	"github.com/jackc/pgx/v5"

	"walrelay/internal/conn/searchpath"
	"walrelay/internal/store/deadletter/writesql"
	"walrelay/outbox"
)

func (s *Settler) deadLetterSQL() writesql.Builder {
	to := s.deadLetters.columns
	idType, eventIDType := s.inputTypes()
	if to.IncludeMarked && s.rebuilt {
		to.Open = "(" + to.Open + " or w.position <> '')"
	}
	return writesql.Builder{
		Outbox: s.Table.SQL(), DeadLetters: s.Table.DeadLetters().SQL(),
		ID: pgx.Identifier{to.ID}.Sanitize(), EventID: pgx.Identifier{to.EventID}.Sanitize(), IDType: idType, EventIDType: eventIDType,
		Unique: to.Unique, Names: to.Names, Values: to.Values, Key: to.Key, Pending: to.Open, SameRow: s.sameRowSQL(),
		InStream: to.InStream, FromRecord: to.FromRecord, Guard: s.Guard,
		IDOperators: s.Keys.ID.Operators, EventIDOperators: s.Keys.Witness.Operators,
	}
}

// writeDeadLettersSQL writes dead letters and settles their rows in one statement.
func (s *Settler) writeDeadLettersSQL() string {
	b := s.deadLetterSQL()
	if s.After == Keep {
		return searchpath.WithUserPath(b.InsertOnly())
	}
	return "/* walrelay:hold */ " + strings.TrimPrefix(s.settleSQL(b.Input(), "ready", b.Insert(), "$10"), "/* walrelay:settle */")
}

func (s *Settler) writeDeadLetters(ctx context.Context, rows []Pending, out []Outcome, queued map[int]DeadLetter, due []int) error {
	if s.deadLetters.columns.Displace {
		due = distinctIDs(rows, due)
	}
	var (
		text  [6][]string
		keys  []*string
		batch []Pending
	)
	encoding := s.conn.PgConn().ParameterStatus("server_encoding")
	for _, i := range due {
		letter, position := queued[i], ""
		if letter.Position != (outbox.Position{}) {
			position = letter.Position.String()
		}
		batch, keys = append(batch, rows[i]), append(keys, letter.key)
		for k, v := range [5]string{string(letter.Reason), letter.Topic, position, letter.Code, letter.Err} {
			text[k] = append(text[k], writesql.Storable(v, encoding))
		}
		record := ""
		if letter.gone {
			record = string(letter.record)
		}
		text[5] = append(text[5], record)
	}
	if prepare := s.deadLetters.columns.Prepare; prepare != nil {
		if err := prepare(ctx, s.conn, text[5]); err != nil {
			return err
		}
	}
	ids, events := KeyStrings(s.inputRows(batch))
	args := []any{ids, events, text[0], text[1], text[2], text[3], text[4], text[5], keys}
	if s.deadLetters.columns.Displace {
		if err := s.displace(ctx, args); err != nil {
			return err
		}
	}
	result, err := s.conn.Query(ctx, s.writeDeadLettersSQL(), append(args, ordered(batch))...)
	if err != nil {
		return fmt.Errorf("write %d dead letters: %w", len(due), err)
	}
	outcomes := make([]Outcome, len(due))
	first := len(due) // index of the first missing row; the statement wrote nothing from there on
	var n int
	var marked *bool
	var snapshot *string
	_, err = pgx.ForEachRow(result, []any{&n, &marked, &snapshot, nil}, func() error {
		if n < 1 || n > len(due) {
			return fmt.Errorf("the server returned ordinal %d for a batch of %d rows", n, len(due))
		}
		switch {
		case marked == nil:
			if !queued[due[n-1]].gone {
				first = min(first, n-1)
			}
			s, err := ParseSnapshot(*snapshot)
			if err != nil {
				return err
			}
			outcomes[n-1] = Invisible
			if xid := batch[n-1].XID; xid == 0 || s.Sees(xid) {
				outcomes[n-1] = Removed
			}
		case *marked:
			outcomes[n-1] = Marked
		default:
			outcomes[n-1] = Locked
		}
		return nil
	})
	if err == nil {
		err = searchpath.Repin(ctx, s.conn.PgConn())
	}
	if err != nil {
		return fmt.Errorf("write %d dead letters: %w", len(due), err)
	}
	unstored, err := s.findExisting(ctx, batch, outcomes, first)
	if err != nil {
		return err
	}
	for k, i := range due {
		if queued[i].gone && outcomes[k] != Marked {
			first = min(first, k) // this dead letter was not written, so no later one was
		}
	}
	for k, i := range due {
		if outcomes[k] == RowGone && s.deadLetters.markRemoved(rows[i].Row) {
			outcomes[k], s.rebuilt = Locked, true // retry, this time from the streamed copy
		}
		out[i] = outcomes[k]
		switch {
		case outcomes[k] == RowGone && rows[i].XID == 0:
			// The row was deleted after it was polled, so its dead letter can never be written.
			// Drop it from the queue, and have the blocked keys reloaded to unblock its key.
			s.deadLetters.finish(rows[i].Row, queued[i], RowGone)
			s.deadLetters.stale.Store(true)
		case unstored[k]:
			s.deadLetters.finish(rows[i].Row, queued[i], Marked)
		case k < first || outcomes[k] == Marked:
			s.deadLetters.finish(rows[i].Row, queued[i], Touched)
		}
	}
	return nil
}

// findExisting corrects the outcomes of rows that were already marked or deleted, by looking up
// their dead letters, which an earlier process may have written. A deleted row without a dead
// letter becomes RowGone. Any other such row without an open dead letter must not block its key, so
// findExisting requests a reload of the blocked keys. The statement has reached only the first written rows.
// unstored shows which rows remain Marked without a dead letter.
func (s *Settler) findExisting(ctx context.Context, rows []Pending, outcomes []Outcome, written int) (unstored []bool, err error) {
	unstored = make([]bool, len(rows))
	var known []Pending
	for k := range rows {
		if outcomes[k] == Marked || outcomes[k] == Removed {
			known = append(known, rows[k])
		}
	}
	if len(known) == 0 {
		return unstored, nil
	}
	ids, events := KeyStrings(known)
	result, err := s.conn.Query(ctx, s.deadLetterSQL().Lookup(s.Keys.Unnest("$1", "$2")), ids, events)
	if err != nil {
		return nil, fmt.Errorf("look up dead letters: %w", err)
	}
	deadLetters := make(map[Row]bool)
	var live bool
	var since *string
	replaceable := make(map[Row]*string)
	if err := s.Keys.Scan(result, func(row Row) error { deadLetters[row], replaceable[row] = live, since; return nil }, &live, &since); err != nil {
		return nil, fmt.Errorf("look up dead letters: %w", err)
	}
	for k := range rows {
		if outcomes[k] != Marked && outcomes[k] != Removed {
			continue
		}
		live, stored := deadLetters[rows[k].Row.WithOrigin(0, 0)]
		switch letter := s.deadLetters.Get(rows[k].Row); {
		case outcomes[k] == Removed && letter.record != nil && !letter.gone && !s.deadLetters.columns.Displace &&
			writesql.Replaces(letter.Position.String(), replaceable[rows[k].Row.WithOrigin(0, 0)]):
			outcomes[k] = RowGone // the stored dead letter is that of an earlier version of the event
			continue
		case stored:
			outcomes[k] = Marked
		case outcomes[k] == Removed:
			outcomes[k] = RowGone
			continue
		case k > written && s.deadLetters.columns.IncludeMarked && rows[k].XID != 0:
			outcomes[k] = Locked
			continue
		}
		unstored[k] = !stored
		if !live {
			s.deadLetters.markNeedless(rows[k].Row)
		}
	}
	return unstored, nil
}
