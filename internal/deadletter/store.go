// Package deadletter owns the dead-letter table. The relay uses Store. Commands use Admin, which only
// records requests: the leader executes them, so that each key keeps its order.
package deadletter

import (
	"context"
	"fmt"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgtype"

	"walrelay/checkpoint"
	"walrelay/internal/postgres"
	"walrelay/internal/table"
	"walrelay/outbox"
)

// Store accesses the dead-letter table of an outbox on the caller's connection.
type Store struct{ outbox *table.Outbox }

// For returns the store of an outbox. The dead-letter table need not exist.
func For(o *table.Outbox) Store { return Store{o} }

// andInShard returns an SQL conjunct that selects the dead letters of the relay's shard, or "".
// They follow their key, so a change of the shard count does not have to move them.
func (d Store) andInShard() string {
	if d.outbox.Shard.Whole() {
		return ""
	}
	return " AND " + d.outbox.Shard.OwnsSQL("letter_key")
}

func (d Store) whereInShard() string { return strings.Replace(d.andInShard(), " AND ", " WHERE ", 1) }

// RequiredColumn distinguishes a usable dead-letter table from another table of its name.
const RequiredColumn = "letter_code"

// ExistsSQL returns an SQL expression that is true if a dead letter of this generation meets the
// condition.
func (d Store) ExistsSQL(condition string, generation checkpoint.Generation) string {
	name := d.outbox.Table.DeadLetters().SQL()
	if generation != 0 { // the ids have restarted: exclude dead letters from before that
		condition += fmt.Sprintf(" AND %s = %d", generationSQL(name, "0"), generation)
	}
	return fmt.Sprintf("EXISTS (SELECT FROM %s WHERE %s)", name, condition)
}

// maxBlockedKeys bounds the blocked keys, which are held in memory.
const maxBlockedKeys = 100_000

// Count returns the number of open dead letters.
func (d Store) Count(ctx context.Context, conn *pgx.Conn) (n int, err error) {
	ctx, done := postgres.WithTimeout(ctx)
	defer done()
	name := d.outbox.Table.DeadLetters()
	if err := conn.QueryRow(ctx, "/* walrelay:count-letters */ SELECT count(*) FROM "+name.SQL()+" WHERE letter_done_at IS NULL"+d.andInShard()).Scan(&n); err != nil {
		return 0, fmt.Errorf("count the rows of %s: %w", name, err)
	}
	return n, nil
}

// firstBlockerSQL returns an expression for the number of the oldest dead letter that blocks l: an
// earlier poison row with the same key and topic. A NULL topic matches every topic. If there is
// none, it yields the number of l itself. Any conditions restrict the blockers e.
//
// The statement builds one jsonb map of the blockers, by topic and key. A join would take quadratic
// time if a key has many poison rows, or if a retry request has outdated the table's statistics.
func (d Store) firstBlockerSQL(conditions ...string) string {
	blocks := strings.Join(append([]string{blockingSQL}, conditions...), " AND ")
	key := func(alias string) string { // long keys are hashed, because the size of jsonb is limited
		return fmt.Sprintf("CASE WHEN octet_length(%[1]s) < 64 THEN %[1]s ELSE encode(sha256(convert_to(%[1]s, getdatabaseencoding())), 'hex') END", alias+".letter_key")
	}
	return fmt.Sprintf(`(SELECT least(l.letter, (b.map ->> ('none ' || b.key))::bigint, (b.map ->> (coalesce('=' || l.letter_topic, 'any') || ' ' || b.key))::bigint)
		FROM (SELECT %s AS key, (SELECT jsonb_object_agg(g.name, g.oldest) FROM (
			SELECT s.topic || ' ' || %s AS name, min(e.letter) AS oldest
			FROM %s e, LATERAL (VALUES (coalesce('=' || e.letter_topic, 'none')), ('any')) s (topic)
			WHERE e.letter_key IS NOT NULL AND %s GROUP BY 1) g) AS map OFFSET 0) b)`, key("l"), key("e"), d.outbox.Table.DeadLetters().SQL(), blocks)
}

// unblockedSQL returns the condition that no older dead letter blocks l. Its first half is evaluated
// once, and saves a lookup per row if nothing is blocked.
func (d Store) unblockedSQL() string {
	return fmt.Sprintf("(NOT EXISTS (SELECT FROM %s e WHERE %s) OR l.letter <= %s)", d.outbox.Table.DeadLetters().SQL(), blockingSQL, d.firstBlockerSQL())
}

// blockingSQL is the condition that dead letter e blocks the later ones of its key.
const blockingSQL = "e.letter_done_at IS NULL AND e.letter_reason = 'poison' AND e.letter_request IS DISTINCT FROM 'retry'"

// BlockedKeys returns each blocked key with the stream position of its first dead letter. The
// position is zero if one of them was polled. It omits the keys of the diverted topics.
func (d Store) BlockedKeys(ctx context.Context, conn *pgx.Conn, diverted []string) (keys checkpoint.BlockedKeys, err error) {
	ctx, done := postgres.WithTimeout(ctx)
	defer done()
	name := d.outbox.Table.DeadLetters()
	var topic, first string
	var key []byte
	// letter_position is timeline/LSN/ordinal. Ignore the timeline: after a failover, the same
	// events are streamed with the same LSNs on a new timeline.
	rows, err := conn.Query(ctx, fmt.Sprintf(`/* walrelay:parked */ SELECT coalesce(letter_topic, ''), letter_key, min(coalesce(split_part(letter_position, '/', 2) || '/' || split_part(letter_position, '/', 3), '0/0'))
FROM %s WHERE letter_reason <> '%s' AND letter_key IS NOT NULL AND coalesce(letter_topic <> ALL($1::text[]), true) AND letter_done_at IS NULL%s GROUP BY 1, 2 LIMIT %d`, name.SQL(), checkpoint.Paused, d.andInShard(), maxBlockedKeys+1), append([]string{}, diverted...))
	if err == nil {
		_, err = pgx.ForEachRow(rows, []any{&topic, (*pgtype.DriverBytes)(&key), &first}, func() error {
			var at outbox.Position
			if _, err := fmt.Sscanf(first, "%x/%x", &at.LSN, &at.Ordinal); err != nil {
				return fmt.Errorf("position %q: %w", first, err)
			}
			keys.Block(topic, key, at)
			return nil
		})
	}
	switch {
	case err != nil:
		return keys, fmt.Errorf("read the keys of %s: %w", name, err)
	case keys.Len() > maxBlockedKeys:
		return keys, &postgres.FatalError{
			Reason: fmt.Sprintf("more than %d keys are blocked by dead letters in %s", maxBlockedKeys, name),
			Remedy: "find the cause with walrelay dead-letter list, fix it, then retry or discard them; or set RELAY_POISON_SCOPE=row to stop blocking keys",
		}
	}
	return keys, nil
}

// Completed returns the rows of the most recent published or discarded dead letters.
func (d Store) Completed(ctx context.Context, conn *pgx.Conn, t Schema) (map[checkpoint.Row]struct{}, error) {
	ctx, done := postgres.WithTimeout(ctx)
	defer done()
	name := d.outbox.Table.DeadLetters()
	all := make(map[checkpoint.Row]struct{})
	id, event := t.idColumns()
	where := "letter_done_at IS NOT NULL"
	if t.Writes.Displace {
		if id == event { // only a reusable id identifies rows, so add the WAL position
			event = "coalesce(substring(letter_position from '/(.*)'), '')"
		}
		// Also return open dead letters that were renumbered because their id was reused. The
		// unique index no longer matches them, so a redelivered row would be dead-lettered twice.
		id, where = t.valueSQL("l", t.names.ID), where+" OR letter_rest ->> 'row_id' IS NOT NULL"
	}
	rows, err := conn.Query(ctx, fmt.Sprintf("/* walrelay:done */ SELECT %s::text, %s::text FROM %s l WHERE (%s)%s ORDER BY letter DESC LIMIT %d",
		id, event, name.SQL(), where, d.andInShard(), maxBlockedKeys))
	if err == nil {
		err = t.Keys.Scan(rows, func(row checkpoint.Row) error { all[row] = struct{}{}; return nil })
	}
	if err != nil {
		return nil, fmt.Errorf("read the completed dead letters of %s: %w", name, err)
	}
	return all, nil
}

// ReasonCount summarises the open dead letters with one reason and error code.
type ReasonCount struct {
	Reason, Code string
	Rows         int64
	Oldest       time.Time
}

// CountByReason returns the largest groups of open dead letters.
func (d Store) CountByReason(ctx context.Context, conn *pgx.Conn, limit int) ([]ReasonCount, error) {
	ctx, done := postgres.WithTimeout(ctx)
	defer done()
	rows, err := conn.Query(ctx, fmt.Sprintf(`/* walrelay:aside */ SELECT letter_reason, coalesce(letter_code, ''), count(*), min(letter_held_at)
FROM %s WHERE letter_done_at IS NULL%s GROUP BY 1, 2 ORDER BY 3 DESC, 1, 2 LIMIT %d`, d.outbox.Table.DeadLetters().SQL(), d.andInShard(), limit))
	if err != nil {
		return nil, fmt.Errorf("count dead letters by reason: %w", err)
	}
	all, err := pgx.CollectRows(rows, func(row pgx.CollectableRow) (a ReasonCount, err error) {
		err = row.Scan(&a.Reason, &a.Code, &a.Rows, &a.Oldest)
		return a, err
	})
	if err != nil {
		return nil, fmt.Errorf("count dead letters by reason: %w", err)
	}
	return all, nil
}
