package deadletter

import (
	"context"
	"fmt"
	"strings"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgtype"

	"walrelay/checkpoint"
	"walrelay/internal/conn/postgres"
	"walrelay/outbox"
)

// blockingSQL is the condition that dead letter e blocks the later ones of its key.
const blockingSQL = "e.letter_done_at IS NULL AND e.letter_reason = 'poison' AND e.letter_request IS DISTINCT FROM 'retry'"

// firstBlockerSQL returns an expression for the number of the oldest dead letter that blocks l: an
// earlier poison row with the same key and topic. A NULL topic matches every topic, and an unknown key
// every key. If there is none, it yields the number of l itself. Any conditions restrict the blockers e.
//
// The statement builds one jsonb map of the blockers, by topic and key. A join would take quadratic
// time if a key has many poison rows, or if a retry request has outdated the table's statistics.
func (d Store) firstBlockerSQL(t *Schema, conditions ...string) string {
	blocks := strings.Join(append([]string{blockingSQL}, conditions...), " AND ")
	key := func(alias string) string { // long keys are hashed, because the size of jsonb is limited
		return fmt.Sprintf("'=' || CASE WHEN octet_length(%[1]s) < 64 THEN %[1]s ELSE encode(sha256(convert_to(%[1]s, getdatabaseencoding())), 'hex') END",
			alias+".letter_key")
	}
	return fmt.Sprintf(`(SELECT least(l.letter, (b.map ->> ('none ' || b.key))::bigint, (b.map ->> (b.topic || ' ' || b.key))::bigint,
			CASE WHEN b.key IS NOT NULL THEN least((b.map ->> 'none unknown')::bigint, (b.map ->> (b.topic || ' unknown'))::bigint) END)
		FROM (SELECT %s AS key, coalesce('=' || l.letter_topic, 'any') AS topic, (SELECT jsonb_object_agg(g.name, g.oldest) FROM (
			SELECT s.topic || ' ' || coalesce(%s, 'unknown') AS name, min(e.letter) AS oldest
			FROM %s e, LATERAL (VALUES (coalesce('=' || e.letter_topic, 'none')), ('any')) s (topic)
			WHERE (e.letter_key IS NOT NULL OR %s) AND %s GROUP BY 1) g) AS map OFFSET 0) b)`,
		key("l"), key("e"), d.outbox.Table.DeadLetters().SQL(), t.keyUnknownSQL("e"), blocks)
}

// unblockedSQL returns the condition that no older dead letter blocks l. Its first half is evaluated
// once, and saves a lookup per row if nothing is blocked.
func (d Store) unblockedSQL(t *Schema) string {
	return fmt.Sprintf("(NOT EXISTS (SELECT FROM %s e WHERE %s) OR l.letter <= %s)", d.outbox.Table.DeadLetters().SQL(), blockingSQL, d.firstBlockerSQL(t))
}

// BlockedKeys returns each blocked key with the stream position of its first dead letter. The
// position is zero if one of them was polled. It omits the keys of paused and diverted topics, and those that
// a dead letter with an unknown key blocks anyway. unknown is the number of topics that have one.
func (d Store) BlockedKeys(ctx context.Context, conn *pgx.Conn, t Schema, diverted []string) (keys checkpoint.BlockedKeys, unknown int, err error) {
	name := d.outbox.Table.DeadLetters()
	var topic, first string
	var key []byte
	// letter_position is timeline/LSN/ordinal. Ignore the timeline: after a failover, the same
	// events are streamed with the same LSNs on a new timeline.
	rows := postgres.Prepared(ctx, conn, fmt.Sprintf(`/* walrelay:parked */
WITH unknown AS MATERIALIZED (SELECT e.letter_topic AS topic, min(e.letter) AS letter FROM %[1]s e WHERE %[2]s AND %[3]s GROUP BY 1)
SELECT coalesce(letter_topic, ''), letter_key, min(coalesce(split_part(letter_position, '/', 2) || '/' || split_part(letter_position, '/', 3), '0/0'))
FROM %[1]s l WHERE (letter_topic IS NULL OR letter_reason <> 'paused' AND letter_topic <> ALL($1::text[]))
  AND (letter_key IS NOT NULL OR %[4]s) AND letter_done_at IS NULL%[5]s
  AND NOT EXISTS (SELECT FROM unknown u WHERE u.letter < l.letter AND (u.topic IS NULL OR u.topic = l.letter_topic))
GROUP BY 1, 2 ORDER BY letter_key IS NULL LIMIT %[6]d`, name.SQL(), blockingSQL, t.keyUnknownSQL("e"), t.keyUnknownSQL("l"), d.andInShard(), maxBlockedKeys+1),
		append([]string{}, diverted...))
	err = rows.ForEach([]any{&topic, (*pgtype.DriverBytes)(&key), &first}, func() error {
		var at outbox.Position
		if _, err := fmt.Sscanf(first, "%x/%x", &at.LSN, &at.Ordinal); err != nil {
			return fmt.Errorf("position %q: %w", first, err)
		}
		if key == nil {
			unknown++
			keys.BlockAll(topic, at)
		} else {
			keys.Block(topic, t.KeyFormat.Stored(key), at)
		}
		return nil
	})
	switch {
	case err != nil:
		return keys, 0, fmt.Errorf("read the keys of %s: %w", name, err)
	case keys.Len() > maxBlockedKeys:
		return keys, 0, &postgres.FatalError{
			Reason: fmt.Sprintf("more than %d keys are blocked by dead letters in %s", maxBlockedKeys, name),
			Remedy: "find the cause with " + d.outbox.Command("dead-letter list") +
				", fix it, then retry or discard them; or set RELAY_POISON_SCOPE=row to stop blocking keys",
		}
	}
	return keys, unknown, nil
}

// Unblocking returns the positions of the newest poison rows that block no key, because they have none or because
// blocksKeys is false. Nothing else keeps a session that reads them again from publishing them. A polled row has the zero position.
func (d Store) Unblocking(ctx context.Context, conn *pgx.Conn, t Schema, blocksKeys bool) (map[checkpoint.Row]outbox.Position, error) {
	ctx, done := postgres.WithTimeout(ctx)
	defer done()
	name := d.outbox.Table.DeadLetters()
	id, event := t.idColumns()
	rows, _ := conn.Query(ctx, fmt.Sprintf(`/* walrelay:unblocking */ SELECT %s::text, %s::text, coalesce(letter_position, '0/0/0') FROM %s l
WHERE letter_done_at IS NULL AND letter_reason = 'poison' AND (letter_key IS NULL OR NOT $1)%s
ORDER BY letter DESC LIMIT %d`, id, event, name.SQL(), d.andInShard(), maxBlockedKeys), blocksKeys)
	positions := make(map[checkpoint.Row]outbox.Position)
	var text string
	err := t.Keys.Scan(rows, func(row checkpoint.Row) error {
		var at outbox.Position
		var timeline uint32 // ignored, as in BlockedKeys
		if _, err := fmt.Sscanf(text, "%x/%x/%x", &timeline, &at.LSN, &at.Ordinal); err != nil {
			return fmt.Errorf("position %q: %w", text, err)
		}
		positions[row] = at
		return nil
	}, &text)
	if err != nil {
		return nil, fmt.Errorf("read the poison rows of %s: %w", name, err)
	}
	return positions, nil
}
