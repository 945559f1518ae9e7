package deadletter

import (
	"context"
	"fmt"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgtype"

	"walrelay/internal/size"
	"walrelay/postgres"
	"walrelay/postgres/settle"
)

// KeyLimit is the number of blocked keys with which a session can start.
type KeyLimit int

const (
	minKeyLimit       = 100_000
	memoryWithoutKeys = 32 << 20
	memoryPerKey      = 32 // an entry of settle.BlockedKeys, and room for the garbage collector
)

// KeyLimitFor returns the limit for a value of RELAY_MEMORY_LIMIT.
func KeyLimitFor(memory size.Bytes) KeyLimit {
	return KeyLimit(max(minKeyLimit, (memory-memoryWithoutKeys)/memoryPerKey))
}

// MemoryFor returns a value of RELAY_MEMORY_LIMIT whose limit is not Near the number of keys.
func MemoryFor(keys int) size.Bytes {
	const step = 32 << 20
	return memoryWithoutKeys + (2*size.Bytes(keys)*memoryPerKey/step+1)*step
}

// Near reports whether so many keys call for a warning.
func (l KeyLimit) Near(keys int) bool { return l > 0 && keys > int(l)/2 }

// Warning describes a number of keys that is Near the limit.
func (l KeyLimit) Warning(keys int) string {
	return fmt.Sprintf("%d keys are blocked by dead letters, and with more than %d the relay cannot start or reconnect", keys, l)
}

// KeyAdvice returns the fix for too many blocked keys.
func KeyAdvice(keys int) string {
	memory := MemoryFor(keys)
	return fmt.Sprintf("retry or discard dead letters, or set RELAY_MEMORY_LIMIT=%v and give the container %v", memory, 2*memory)
}

// BlockedKeys returns each blocked key with the stream position of its first dead letter. The
// position is zero if one of them was polled. It omits the keys of paused and diverted topics, and those that
// a dead letter with an unknown key blocks anyway. unknown is the number of topics that have one.
func (st Store) BlockedKeys(ctx context.Context, conn *pgx.Conn, schema Schema, s Survey, diverted []string,
	limit KeyLimit) (keys settle.BlockedKeys, unknown int, err error) {
	name := st.outbox.Table.DeadLetters()
	blocks := "letter_done_at IS NULL AND (letter_topic IS NULL OR (letter_reason <> 'paused' AND letter_topic <> ALL($3::text[]))) " +
		"AND (letter_key IS NOT NULL OR " + schema.keyUnknownSQL("e") + ")"
	sql := fmt.Sprintf(`/* walrelay:parked */ SELECT coalesce(letter_topic, ''), letter_key, coalesce(letter_position, '0/0/0'), %s
FROM %s e WHERE %s AND %s%s ORDER BY letter`, blockingSQL, name.SQL(), inRangeSQL, opaqueSQL(blocks), st.andInShard())

	var topic, position string
	var key []byte
	var blocking bool
	wholeTopics := make(map[string]bool) // false if the dead letter with the unknown key is about to be published
	add := func() error {
		at, err := parsePosition(position)
		switch {
		case err != nil:
			return err
		case wholeTopics[topic], wholeTopics[""]:
		case key == nil:
			wholeTopics[topic] = blocking
			keys.BlockAll(topic, at)
		default:
			keys.Block(topic, schema.KeyFormat.Stored(key), at)
		}
		return nil
	}

	err = s.Each(ctx, s.With(OpenRows), func(r Range) error {
		rows := postgres.Prepared(ctx, conn, sql, r.First, r.Last, append([]string{}, diverted...))
		if err := rows.ForEach([]any{&topic, (*pgtype.DriverBytes)(&key), &position, &blocking}, add); err != nil {
			return fmt.Errorf("read the keys of %s: %w", name, err)
		}

		if keys.Len() <= int(limit) {
			return nil
		}

		return &postgres.FatalError{
			Reason: fmt.Sprintf("more than %d keys are blocked by dead letters in %s", limit, name),
			Remedy: KeyAdvice(max(keys.Len(), s.Count(poisonRows))) + "; " + st.outbox.Command("dead-letter list") + " shows the cause",
		}
	})

	return keys, len(wholeTopics), err
}

// CountBlockedKeys returns how many keys stay blocked once the pending requests have succeeded.
func (st Store) CountBlockedKeys(ctx context.Context, conn *pgx.Conn) (keys int, err error) {
	name := st.outbox.Table.DeadLetters()
	err = postgres.Query(ctx, conn, fmt.Sprintf(`SELECT count(DISTINCT hashtextextended(coalesce(letter_topic, '') || ' ' || letter_key, 0))
FROM %s WHERE letter_done_at IS NULL AND letter_reason = 'poison' AND letter_request IS NULL%s`, name.SQL(), st.andInShard())).Scan(&keys)
	if err != nil {
		return 0, fmt.Errorf("count the keys of %s: %w", name, err)
	}
	return keys, nil
}
