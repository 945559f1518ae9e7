package deadletter

import (
	"context"
	"fmt"
	"iter"
	"slices"

	"github.com/jackc/pgx/v5"

	"walrelay/postgres"
)

// inChunkSQL selects the dead letters whose numbers are in $1. The subquery hides how many they are, or the planner
// could prefer a scan of the table.
const inChunkSQL = "letter = any((select $1::bigint[])::bigint[])"

// openSQL is the condition that a dead letter is open, for a statement that must use the primary key.
var openSQL = opaqueSQL("letter_done_at is null")

// entriesSQL returns the query for the entries of a chunk that meet a condition.
func (a *Admin) entriesSQL(condition string) string {
	c := a.outbox.Columns
	blockedBy := "''"
	if a.blockKeys {
		blockedBy = fmt.Sprintf("coalesce((select e.%s::text from %s e where e.letter = (select nullif(%s, l.letter))), '')",
			a.EventIDColumn(), a.Table(), a.firstBlockerSQL(inChunkSQL))
	}

	text := func(column string) string { return "coalesce(l." + column + "::text, '')" }
	of := func(column string) string { return "coalesce(" + a.schema.displaySQL("l", column) + ", '')" }
	return fmt.Sprintf(`select l.letter, %s, l.%s::text, %s, %s, %s, l.letter_key, l.letter_reason, %s, %s, %s, %s,
		l.letter_attempts, l.letter_held_at, l.letter_tried_at, %s, %s, %s from %s l where %s and %s order by l.letter`,
		text(a.EventIDColumn()), postgres.Ident(a.schema.Writes.ID), of(c.AggregateType), of(c.AggregateID), of(c.EventType),
		text("letter_code"), text("letter_error"), text("letter_topic"), text("letter_position"), text("letter_request"), blockedBy,
		a.schema.keyUnknownSQL("l"), a.Table(), inChunkSQL, condition)
}

func (a *Admin) readEntries(ctx context.Context, sql string, args ...any) ([]Entry, error) {
	entries, err := postgres.Collect(postgres.Prepared(ctx, a.conn, sql, args...), pgx.RowToStructByPos[Entry])
	if err != nil {
		return nil, fmt.Errorf("read %s: %w", a.Table(), err)
	}
	return entries, nil
}

// Entries yields those of the dead letters that are still open, in chunks and oldest first. No statement runs while
// the caller handles a chunk, so it may wait for a pager.
func (a *Admin) Entries(ctx context.Context, deadLetters Numbers) iter.Seq2[[]Entry, error] {
	return func(yield func([]Entry, error) bool) {
		sql := a.entriesSQL(openSQL)
		for chunk := range deadLetters.chunks {
			if !yield(a.readEntries(ctx, sql, chunk)) {
				return
			}
		}
	}
}

// List returns the matching dead letters, oldest first. It is for filters that match few.
func (a *Admin) List(ctx context.Context, f Filter) (all []Entry, err error) {
	s, err := a.Select(ctx, f)
	if err != nil {
		return nil, err
	}

	for entries, err := range a.Entries(ctx, s.Numbers) {
		if err != nil {
			return nil, err
		}
		all = append(all, entries...)
	}
	return all, nil
}

// Change is a dead letter before and after a request.
type Change struct {
	Before Entry
	After  *Entry // nil if it was published or discarded
}

// Remaining is a cheaper Watch that yields only the dead letters that are still open, with their current state in both fields.
func (a *Admin) Remaining(ctx context.Context, deadLetters Numbers) iter.Seq2[Change, error] {
	return eachChange(deadLetters, func(chunk []int64) (changes []Change, err error) {
		entries, err := a.readEntries(ctx, a.entriesSQL(openSQL), chunk)
		for _, l := range entries {
			changes = append(changes, Change{Before: l, After: &l})
		}
		return changes, err
	})
}

// Watch records the current state of the dead letters, and returns an iterator that compares it with their state
// by then. An Admin can do each only once.
func (a *Admin) Watch(ctx context.Context, deadLetters Numbers) (iter.Seq2[Change, error], error) {
	recorded, err := a.record(ctx, deadLetters)
	if err != nil {
		return nil, err
	}

	return eachChange(deadLetters, func(chunk []int64) ([]Change, error) { return a.compare(ctx, chunk, recorded) }), nil
}

// eachChange yields the changes that read returns for each chunk.
func eachChange(deadLetters Numbers, read func(chunk []int64) ([]Change, error)) iter.Seq2[Change, error] {
	return func(yield func(Change, error) bool) {
		for chunk := range deadLetters.chunks {
			changes, err := read(chunk)
			if err != nil {
				yield(Change{}, err)
				return
			}

			for _, c := range changes {
				if !yield(c, nil) {
					return
				}
			}
		}
	}
}

// recording returns the recorded entries of a chunk.
type recording func(chunk []int64) ([]Entry, error)

// record keeps one chunk in memory. It leaves more to the server, in a cursor for each: unlike a temporary file or
// table, that needs neither a writable disk nor a privilege, and it holds no snapshot.
func (a *Admin) record(ctx context.Context, deadLetters Numbers) (recording, error) {
	sql := a.entriesSQL("true")
	if deadLetters.Len() <= chunkRows {
		entries, err := a.readEntries(ctx, sql, slices.Collect(deadLetters.all))
		return func([]int64) ([]Entry, error) { return entries, nil }, err
	}

	cursor := func(chunk []int64) string { return fmt.Sprintf(`"walrelay %d"`, chunk[0]) }
	if _, err := postgres.Exec(ctx, a.conn, "set work_mem = '256kB'"); err != nil { // a larger cursor moves to the server's disk
		return nil, fmt.Errorf("record the dead letters: %w", err)
	}

	for chunk := range deadLetters.chunks {
		if err := postgres.Once(ctx, a.conn, "declare "+cursor(chunk)+" no scroll cursor with hold for "+sql, chunk).Err(); err != nil {
			return nil, fmt.Errorf("record the dead letters: %w", err)
		}
	}

	return func(chunk []int64) ([]Entry, error) {
		return a.readEntries(ctx, "fetch all from "+cursor(chunk), pgx.QueryExecModeDescribeExec)
	}, nil
}

func (a *Admin) compare(ctx context.Context, chunk []int64, recorded recording) ([]Change, error) {
	before, err := recorded(chunk)
	if err != nil {
		return nil, err
	}
	after, err := a.readEntries(ctx, a.entriesSQL(openSQL), chunk)
	if err != nil {
		return nil, err
	}

	open := make(map[int64]*Entry, len(after))
	for i := range after {
		open[after[i].Sequence] = &after[i]
	}
	changes := make([]Change, len(before))
	for i, l := range before {
		changes[i] = Change{Before: l, After: open[l.Sequence]}
	}
	return changes, nil
}
