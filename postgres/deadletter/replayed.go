package deadletter

import (
	"context"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/jackc/pglogrepl"
	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgtype"

	"walrelay/checkpoint"
	"walrelay/outbox"
	"walrelay/postgres"
)

// MaxRemembered bounds the results of Completed and Unblocking, by which a session recognises rows that the slot replays.
const MaxRemembered = 100_000

// Remembered estimates the size of the result of Completed.
func (s Survey) Remembered() int {
	return min(s.Count(doneRows)+s.Count(DiscardRequests), MaxRemembered)
}

// Omitted describes the newest dead letter that MaxRemembered has excluded. It is zero if there is none.
type Omitted struct {
	Commit pglogrepl.LSN
	polled bool // it has no position
}

// Replayable reports whether a slot can still deliver the row. polled is whether it delivers rows that were polled.
func (o Omitted) Replayable(confirmed pglogrepl.LSN, polled bool) bool {
	if o.polled {
		return polled
	}
	return o.Commit != 0 && o.Commit >= confirmed
}

// Origin is when the event of a dead letter was committed, as far as that is known.
type Origin struct {
	commit pglogrepl.LSN // 0 if the row was polled
	heldAt time.Time     // when the dead letter was written
}

// Precedes reports whether a transaction committed after the dead letter's event. Its rows are then other
// events, even if they have the same ids.
func (o Origin) Precedes(commit pglogrepl.LSN, at time.Time) bool {
	if o.commit != 0 {
		return o.commit < commit
	}
	return !o.heldAt.IsZero() && o.heldAt.Before(at)
}

// Completed returns the rows of the most recent published or discarded dead letters.
func (st Store) Completed(ctx context.Context, conn *pgx.Conn, schema Schema, s Survey) (map[checkpoint.Row]Origin, Omitted, error) {
	ranges := s.With(doneRows, DiscardRequests)
	id, event := schema.idColumns()
	where := "letter_done_at IS NOT NULL OR letter_request = 'discard'" // a relay that halts never applies the request
	if schema.Writes.Displace {
		if id == event { // only a reusable id identifies rows, so add the WAL position
			event = "coalesce(substring(letter_position from '/(.*)'), '')"
		}
		// Also return open dead letters that were renumbered because their id was reused. The
		// unique index no longer matches them, so a redelivered row would be dead-lettered twice.
		id = schema.valueSQL("l", schema.names.ID)
		where += " OR letter_rest ->> 'row_id' IS NOT NULL"
		ranges = s.With(doneRows, DiscardRequests, rowsWithRest)
	}

	all := make(map[checkpoint.Row]Origin)
	omitted, err := s.readNewest(ctx, conn, schema, ranges, st.newestSQL("done", id, event, where),
		func(row checkpoint.Row, at outbox.Position, heldAt time.Time) {
			all[row] = Origin{commit: at.LSN, heldAt: heldAt}
		})
	if err != nil {
		return nil, omitted, fmt.Errorf("read the completed dead letters of %s: %w", st.outbox.Table.DeadLetters(), err)
	}
	return all, omitted, nil
}

// Unblocking returns the positions of the newest poison rows that block no key, because they have none or because
// blocksKeys is false. Nothing else keeps a session that reads them again from publishing them. A polled row has the zero position.
func (st Store) Unblocking(ctx context.Context, conn *pgx.Conn, schema Schema, s Survey, blocksKeys bool) (map[checkpoint.Row]outbox.Position, Omitted, error) {
	kind := poisonRows
	if blocksKeys {
		kind = keylessRows
	}
	id, event := schema.idColumns()
	sql := st.newestSQL("unblocking", id, event, schema.kindSQL()[kind])

	all := make(map[checkpoint.Row]outbox.Position)
	omitted, err := s.readNewest(ctx, conn, schema, s.With(kind), sql, func(row checkpoint.Row, at outbox.Position, _ time.Time) { all[row] = at })
	if err != nil {
		return nil, omitted, fmt.Errorf("read the poison rows of %s: %w", st.outbox.Table.DeadLetters(), err)
	}
	return all, omitted, nil
}

// newestSQL yields an empty secondary key for NULL, as in a dead letter whose created_at was erased before it became that key.
func (st Store) newestSQL(tag, id, event, condition string) string {
	return fmt.Sprintf(`/* walrelay:%s */ SELECT concat(%s), concat(%s), coalesce(letter_position, '0/0/0'), letter_held_at::timestamptz
FROM %s l WHERE %s AND %s%s ORDER BY letter DESC`, tag, id, event, st.outbox.Table.DeadLetters().SQL(), inRangeSQL, opaqueSQL(condition), st.andInShard())
}

// readNewest runs a newestSQL on the ranges, and passes the newest MaxRemembered rows to add.
func (s Survey) readNewest(ctx context.Context, conn *pgx.Conn, schema Schema, ranges []Range, sql string,
	add func(row checkpoint.Row, at outbox.Position, heldAt time.Time)) (omitted Omitted, err error) {
	var position string
	var heldAt pgtype.Timestamptz
	read := 0
	next := func(row checkpoint.Row) error {
		at, err := parsePosition(position)
		if read < MaxRemembered {
			add(row, at, heldAt.Time)
		} else if read == MaxRemembered {
			omitted = Omitted{Commit: at.LSN, polled: at.LSN == 0}
		}
		read++
		return err
	}

	slices.Reverse(ranges)
	err = s.Each(ctx, ranges, func(r Range) error {
		if read > MaxRemembered {
			return nil
		}
		ctx, done := postgres.WithTimeout(ctx)
		defer done()
		rows, _ := conn.Query(ctx, sql, r.First, r.Last) // rows holds the error
		return schema.Keys.Scan(rows, next, &position, &heldAt)
	})
	return omitted, err
}

// parsePosition parses letter_position, which is timeline/LSN/ordinal. It ignores the timeline: after a
// failover, the same events are streamed with the same LSNs on a new one.
func parsePosition(text string) (outbox.Position, error) {
	_, rest, _ := strings.Cut(text, "/")
	lsnText, ordinalText, _ := strings.Cut(rest, "/")
	lsn, err := strconv.ParseUint(lsnText, 16, 64)
	if err != nil {
		return outbox.Position{}, fmt.Errorf("position %q: %w", text, err)
	}

	ordinal, err := strconv.ParseUint(ordinalText, 16, 32)
	if err != nil {
		return outbox.Position{}, fmt.Errorf("position %q: %w", text, err)
	}
	return outbox.Position{LSN: pglogrepl.LSN(lsn), Ordinal: uint32(ordinal)}, nil
}
