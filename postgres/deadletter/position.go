package deadletter

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"

	"github.com/jackc/pgx/v5"

	"walrelay/outbox"
	"walrelay/postgres"
	"walrelay/postgres/searchpath"
	"walrelay/postgres/state"
	"walrelay/postgres/table"
)

// RepairAfterMove repairs the WAL positions and the sequence of a non-empty dead-letter table, in
// case the database has moved to another cluster. The caller holds the advisory lock.
func (st Store) RepairAfterMove(ctx context.Context, conn *pgx.Conn, info table.Info, s Survey) error {
	if err := st.clearForeignPositions(ctx, conn, info, s.alive); err != nil {
		return err
	}
	return st.advanceDeadLetterSequence(ctx, conn, s.alive)
}

// beyondWALSQL is the condition that the position of a dead letter lies beyond the end of this server's WAL. A dead letter
// is written after its event has committed, so a position that a standby or a physical backup inherits never does.
const beyondWALSQL = commitSQL + " > (SELECT " + walEndSQL + ")"

const (
	commitSQL = "('x' || lpad(split_part(letter_position, '/', 2), 16, '0'))::bit(64)::bigint"
	walEndSQL = "nullif(" + postgres.InsertLSNSQL + " - '0/0', 0)::bigint"
)

// clearForeignPositions removes WAL positions that were recorded on another cluster. A dead letter blocks only events
// after its position, so it would miss those of a cluster with lower LSNs. A stream also resumes from the positions
// of completed and paused dead letters, which would look valid once the WAL had grown past them.
func (st Store) clearForeignPositions(ctx context.Context, conn *pgx.Conn, info table.Info, alive func(context.Context) error) error {
	stored, _, err := state.PhaseOf(st.outbox).ReadIfAvailable(ctx, conn, info)
	if err != nil {
		return err
	}

	moves := state.MovesInSQL("('x' || lpad(split_part(letter_position, '/', 1), 8, '0'))::bit(32)::int")
	blocksSinceMove := fmt.Sprintf("letter_done_at IS NULL AND letter_reason <> 'paused' AND %s < %d", moves, stored.Moves)
	return st.clearPositions(ctx, conn, blocksSinceMove, alive)
}

// clearPositions clears the positions that lie beyond the WAL or meet a further condition. It reads the end of the WAL
// only once, because its own updates move that.
func (st Store) clearPositions(ctx context.Context, conn *pgx.Conn, condition string, alive func(context.Context) error) error {
	ranges, err := st.ranges(ctx, conn)
	if err != nil {
		return err
	}
	slices.Reverse(ranges) // a stream resumes from the newest, so that must be cleared even if this is interrupted
	var walEnd *int64
	if err := postgres.Query(ctx, conn, "/* walrelay:letter-wal-end */ SELECT "+walEndSQL).Scan(&walEnd); err != nil {
		return fmt.Errorf("read the end of the WAL: %w", err)
	}

	name := st.outbox.Table.DeadLetters()
	sql := fmt.Sprintf("/* walrelay:foreign-positions */ UPDATE %s SET letter_position = NULL WHERE %s AND ((%s) OR %s > $3::bigint)%s",
		name.SQL(), inRangeSQL, condition, commitSQL, st.andInShard())
	return Survey{alive: alive}.Each(ctx, ranges, func(r Range) error {
		if _, err := postgres.Write(ctx, conn, sql, r.First, r.Last, walEnd); err != nil {
			return fmt.Errorf("clear the WAL positions of a previous server in %s: %w", name, err)
		}
		return nil
	})
}

// CheckLastPosition clears the positions beyond the end of the WAL, if the newest dead letter has one. A stream calls it
// before it creates a slot or waits for a pause to end, because the WAL grows meanwhile. If the role cannot update the
// table, as in a relay that halts, it logs the statement instead.
func (st Store) CheckLastPosition(ctx context.Context, conn *pgx.Conn, log *slog.Logger) error {
	name := st.outbox.Table.DeadLetters()
	var deadLetter int64
	err := postgres.Query(ctx, conn, fmt.Sprintf(`/* walrelay:last-beyond */
SELECT letter FROM (SELECT letter, letter_position FROM %s ORDER BY letter DESC LIMIT 1) l WHERE %s`,
		name.SQL()+st.whereInShard(), beyondWALSQL)).Scan(&deadLetter)
	switch {
	case errors.Is(err, pgx.ErrNoRows), postgres.IsUnreadable(err):
		return nil // ReadSchema reports a missing or unusable table
	case err != nil:
		return fmt.Errorf("check the position of the last dead letter: %w", err)
	}

	err = st.clearPositions(ctx, conn, "false", context.Context.Err) // the caller keeps the lock's connection alive
	if postgres.IsPermissionDenied(err) {
		log.Warn("dead letters have WAL positions of another server, and this role cannot clear them: a later start could skip events",
			"remedy", "run as the table's owner:"+postgres.ShowSQL("UPDATE %s SET letter_position = NULL WHERE letter <= %d", name.SQL(), deadLetter))
		return nil
	}
	return err
}

// sequenceStep bounds the sequence values that one statement consumes.
const sequenceStep = 20_000

// advanceDeadLetterSequence makes new dead letters sort after the existing ones. Logical replication
// and most migration services copy rows, but not sequences.
func (st Store) advanceDeadLetterSequence(ctx context.Context, conn *pgx.Conn, alive func(context.Context) error) error {
	table := st.outbox.Table.DeadLetters().SQL()
	advance := "setval(name, greatest(nextval(name), last))"
	if !st.outbox.Shard.Whole() { // setval could undo the nextval of another shard
		advance = "(SELECT max(n) FROM (SELECT nextval(name) FROM generate_series(0, greatest(0, last - nextval(name)))) drawn (n))"
	}

	var sequence string
	var last, reached int64
	err := postgres.Prepared(ctx, conn, `/* walrelay:letter-sequence */
SELECT coalesce(name, ''), last, CASE WHEN has_sequence_privilege(name, 'UPDATE') THEN `+advance+` ELSE 0 END
FROM (SELECT pg_get_serial_sequence($1, 'letter'), coalesce(max(letter), 0) FROM `+table+`) s (name, last)`, table).Scan(&sequence, &last, &reached)
	for step := int64(1); err == nil && reached < last; step = min(2*step, sequenceStep) {
		reached, err = consumeDeadLetterNumbers(ctx, conn, table, step)
		if err == nil {
			err = alive(ctx)
		}
	}

	switch {
	case postgres.IsInvalidValue(err): // a constraint rejects the placeholder rows of consumeLetterNumbers
		return &postgres.FatalError{
			Reason: fmt.Sprintf("role %q cannot verify the sequence of %s", st.outbox.Database.User, st.outbox.Table.DeadLetters()),
			Remedy: postgres.ShowSQL("GRANT UPDATE ON SEQUENCE %s TO %s", sequence, postgres.Ident(st.outbox.Database.User)), Err: err,
		}
	case err != nil:
		return fmt.Errorf("advance the sequence of %s: %w", st.outbox.Table.DeadLetters(), err)
	}

	return nil
}

// consumeDeadLetterNumbers advances the identity sequence without a privilege on it, by an INSERT that
// it rolls back. It returns the highest unused number that it drew, or 0.
func consumeDeadLetterNumbers(ctx context.Context, conn *pgx.Conn, table string, n int64) (reached int64, err error) {
	ctx, done := postgres.WithTimeout(ctx)
	defer done()

	tx, err := conn.Begin(ctx)
	if err != nil {
		return 0, err
	}

	err = tx.QueryRow(ctx, searchpath.WithUserPath(`/* walrelay:letter-numbers */
WITH drawn AS (INSERT INTO `+table+` (letter_reason, letter_done_at) SELECT 'paused', now() FROM generate_series(1, $1::bigint)
  ON CONFLICT DO NOTHING RETURNING letter)
SELECT coalesce(max(letter), 0) FROM drawn`), n).Scan(&reached)
	return reached, errors.Join(err, tx.Rollback(ctx))
}

// LastPosition returns the stream position, without its timeline, of the newest dead letter. It
// returns zero unless that dead letter was written on this cluster and after the last progress
// update in walrelay_state, if any: an older position may belong to another cluster or publication.
func (st Store) LastPosition(ctx context.Context, conn *pgx.Conn, hasState bool, moves state.Moves) (outbox.Position, error) {
	text := ""
	since := "'-infinity'"
	args := []any{}
	if hasState {
		since = state.ProgressOf(st.outbox).TimeSQL()
		args = append(args, state.For(st.outbox).Name())
	}

	err := postgres.Query(ctx, conn, fmt.Sprintf(`/* walrelay:last-letter */
SELECT l.letter_position FROM (SELECT letter_position, letter_held_at FROM %s ORDER BY letter DESC LIMIT 1) l
WHERE l.letter_held_at BETWEEN %s AND now() AND l.letter_position IS NOT NULL`,
		st.outbox.Table.DeadLetters().SQL()+st.whereInShard(), since), args...).Scan(&text)
	switch {
	case errors.Is(err, pgx.ErrNoRows), postgres.IsUnreadable(err):
		return outbox.Position{}, nil // ReadSchema reports a missing or unusable table
	case err != nil:
		return outbox.Position{}, fmt.Errorf("read the position of the last dead letter: %w", err)
	}

	var at outbox.Position
	var timeline int32
	if _, err := fmt.Sscanf(text, "%x/%x/%x", &timeline, (*uint64)(&at.LSN), &at.Ordinal); err != nil || state.MovesIn(timeline) != moves {
		return outbox.Position{}, nil
	}

	return at, nil
}
