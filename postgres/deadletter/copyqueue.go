package deadletter

import (
	"bytes"
	"context"
	"errors"
	"fmt"

	"github.com/jackc/pgx/v5"

	"walrelay/decoder"
	"walrelay/outbox"
	"walrelay/postgres"
	"walrelay/postgres/table"
	"walrelay/router"
)

const (
	copyRows  = 500     // maximum dead letters per batch
	copyBytes = 1 << 20 // maximum payload and header bytes per batch; a single row may exceed it
)

// Copy is a dead letter that has yet to be copied to RELAY_DEAD_LETTER_TOPIC.
type Copy struct {
	Event    outbox.Event
	Cause    router.DeadLetter
	HasValue bool // payload and headers are included
	Done     bool // set by the caller once it has produced or abandoned the copy

	id   string // primary key of the dead letter (column "letter")
	asOf string // time of the failure that this copy reports; a later one needs a new copy
}

// CopyQueue reads the dead letters that have yet to be copied to Kafka.
type CopyQueue struct {
	pool    *postgres.Pool
	name    outbox.Table
	rows    *decoder.Rows
	readSQL string
	markSQL string
}

// OpenCopyQueue inspects the table. Payload and headers are omitted if they exceed limit bytes.
func OpenCopyQueue(ctx context.Context, pool *postgres.Pool, o *table.Outbox, limit int) (*CopyQueue, error) {
	t := &CopyQueue{pool: pool, name: o.Table.DeadLetters()}
	return t, pool.With(ctx, func(conn *pgx.Conn) error { return t.prepare(ctx, conn, o.WithoutPublication(), limit) })
}

func (q *CopyQueue) prepare(ctx context.Context, conn *pgx.Conn, o *table.Outbox, limit int) error {
	info, found, err := For(o).requireSchema(ctx, conn)
	if err != nil {
		return err
	}

	q.rows, err = decoder.NewRows(q.name, o.Columns, found.Columns, found.DecoderOptions)
	if err != nil {
		return err
	}

	q.rows.In(info.Definition.Zone)
	found.forCopies = true

	r := found.Projection(limit)
	const (
		asOf   = "greatest(letter_held_at, letter_tried_at)"
		reason = "letter_reason, letter_topic, letter_code, letter_error, letter_position"
	)

	// Rows of paused topics are not failures and are not copied. The condition matches a partial
	// index. Locked rows are skipped: they could not be marked, and would be copied repeatedly.
	uncopied := fmt.Sprintf(`select %[1]s, %[2]s as stored, letter, %[3]s as as_of, %[4]s from %[5]s
		where letter_reason <> 'paused' and letter_copied_at is distinct from %[3]s%[6]s
		order by letter limit %[7]d for no key update skip locked`, r.Names, r.Stored, asOf, reason, q.name.SQL(), o.GuardSQL("AND"), copyRows)
	q.readSQL = fmt.Sprintf("/* walrelay:uncopied */ select %s, l.large, o.letter, o.as_of, %s from %s order by o.letter",
		r.List, reason, r.BatchSQL(uncopied, "o.letter", fmt.Sprint(copyBytes)))

	// SKIP LOCKED avoids a deadlock with the source, which updates the same rows.
	q.markSQL = fmt.Sprintf(`/* walrelay:copied */
		with free as materialized (select letter from %[1]s where letter = any($1::text[]::bigint[]) for no key update skip locked)
		update %[1]s l set letter_copied_at = w.as_of from unnest($1::text[]::bigint[], $2::text[]::timestamptz[]) w (letter, as_of)
		where l.letter = w.letter and l.letter in (select letter from free)`, q.name.SQL()) + o.GuardSQL("AND")

	return nil
}

// Next returns the next batch of uncopied dead letters, oldest first.
func (q *CopyQueue) Next(ctx context.Context) (deadLetters []*Copy, err error) {
	err = q.pool.With(ctx, func(conn *pgx.Conn) error {
		deadLetters, err = q.read(ctx, conn)
		return err
	})
	return deadLetters, err
}

func (q *CopyQueue) read(ctx context.Context, conn *pgx.Conn) (deadLetters []*Copy, err error) {
	ctx, done := postgres.WithTimeout(ctx)
	defer done()

	result := conn.PgConn().ExecParams(ctx, q.readSQL, nil, nil, nil, nil)
	for size := 0; result.NextRow(); {
		if size >= copyBytes || err != nil {
			continue // the query has underestimated the sizes; leave the rest for later
		}

		values := make([][]byte, len(result.Values()))
		for i, v := range result.Values() {
			values[i] = bytes.Clone(v)
			size += len(v)
		}

		var l *Copy
		l, err = q.decode(values)
		deadLetters = append(deadLetters, l)
	}

	if _, err := result.Close(); err != nil {
		return nil, fmt.Errorf("read %s: %w", q.name, err)
	}

	return deadLetters, err
}

// decode builds a Copy that refers to values. Undecodable fields are omitted.
func (q *CopyQueue) decode(values [][]byte) (*Copy, error) {
	columns := len(q.rows.Columns())
	text := func(i int) string { return string(values[columns+i]) }
	large := text(0) == "t"
	event, err := q.rows.Row(values[:columns], large)
	if _, fault := errors.AsType[*decoder.RowError](err); err != nil && !fault {
		return nil, err
	}

	return &Copy{Event: *event, HasValue: !large, id: text(1), asOf: text(2),
		Cause: router.DeadLetter{Reason: text(3), Topic: text(4), Code: text(5), Error: text(6), Position: text(7)}}, nil
}

// MarkDone records the copies whose Done field is set.
func (q *CopyQueue) MarkDone(ctx context.Context, deadLetters []*Copy) error {
	var ids, asOf []string
	for _, l := range deadLetters {
		if l.Done {
			ids = append(ids, l.id)
			asOf = append(asOf, l.asOf)
		}
	}

	if len(ids) == 0 {
		return nil
	}

	ctx, done := postgres.WithTimeout(ctx)
	defer done()

	err := q.pool.With(ctx, func(conn *pgx.Conn) error {
		_, err := postgres.Write(ctx, conn, q.markSQL, ids, asOf)
		return err
	})
	if err != nil {
		return fmt.Errorf("mark rows of %s as copied: %w", q.name, err)
	}

	return nil
}
