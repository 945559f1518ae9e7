package tenants

import (
	"fmt"
	"strings"
	"testing"

	"walrelay/test/integration/fixture"
)

// Dead letters and pauses follow their keys to the new shards.
func TestDeadLettersAndPausesSurviveResharding(t *testing.T) {
	t.Parallel()
	for _, mode := range []string{"wal", "polling"} {
		t.Run(mode, func(t *testing.T) {
			t.Parallel()
			const open = "SELECT count(*) FROM outbox_dead_letter WHERE letter_done_at IS NULL"
			f := newFixture(t, "RELAY_MODE="+mode, "ROUTER_TOPIC_ALLOW=other.*")
			w := f.Writer(t)
			start(t, f, 2).await(t, phases[mode])

			write(t, w)
			awaitSQL(t, f, fmt.Sprint(keys), open)
			command(t, f, 0, "", "pause", "--wait", "50s")
			if mode == "wal" {
				command(t, f, 1, "walrelay resume", "reshard", "3")
			}
			command(t, f, 0, "now has 3 shards", "reshard", "3", "--from-table")

			f.Remove("ROUTER_TOPIC_ALLOW")
			g := start(t, f, 3).await(t, "paused")
			write(t, w)
			command(t, f, 0, "", "resume", "--wait", "50s")
			awaitSQL(t, f, fmt.Sprint(2*keys), open) // every key is still blocked

			command(t, f, 0, "", "dead-letter", "retry", "--wait", "50s")
			write(t, w)
			f.Settled(t)
			g.stop(t)
			verifyOnce(t, f, w.Committed())
		})
	}
}

func TestOneShardFallsBackToPolling(t *testing.T) {
	t.Parallel()
	f := newFixture(t, "RELAY_MODE=auto", "RELAY_DELIVERY=exactly-once", "RELAY_SHARDS=2")
	command(t, f, 0, f.DB.Name+"_2of2", "migrate", "up")
	f.DB.Exec(t, "ALTER PUBLICATION "+f.DB.Name+"_2of2 SET TABLE outbox") // would duplicate shard 1
	f.UseRelayRole(t)
	w := f.Writer(t)
	g := start(t, f, 2)
	g[:1].await(t, "streaming")
	g[1].Await(t, "exactly the rows of shard 2/2")

	command(t, f, 0, "walrelay reshard 2", "doctor", "--json")
	write(t, w)
	f.Settled(t)

	f.Setenv("DATABASE_URL", f.DB.URL())
	command(t, f, 0, "already has 2 shards", "reshard", "2")
	g.await(t, "streaming")

	command(t, f, 0, f.Slot+"_2of2 *", "slot", "list")
	command(t, f, 2, "--shard", "slot", "drop", "--yes")
	command(t, f, 0, f.Slot+`_1of2" is dropped`, "slot", "drop", "--shard", "1", "--yes")
	write(t, w)
	f.Settled(t)
	g.await(t, "streaming").stop(t)
	verifyOnce(t, f, w.Committed())
}

// A key has one shard, whichever column provides it, and the table's own row filter still applies.
func TestKeyTypes(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct{ column, value, setting string }{
		"uuid":    {"uuid", "md5(i::text)::uuid", "My Key"},
		"bigint":  {"bigint", "i", "My Key"},
		"varchar": {"varchar(20)", "i", "My Key"},
		"jsonb":   {"jsonb", "jsonb_build_object('id', i)", "My Key.id"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			f := newFixture(t)
			f.DB.Exec(t, `ALTER TABLE outbox ADD "My Key" `+c.column+"; ALTER PUBLICATION "+f.DB.Name+" SET TABLE outbox WHERE (event_type = 'a' OR event_type = 'b')")
			f.Setenv("OUTBOX_COLUMN_AGGREGATE_ID", c.setting)
			g := start(t, f, 2).await(t, "streaming")
			const insert = `INSERT INTO outbox (aggregate_type, aggregate_id, event_type, payload, "My Key", partition_key) SELECT 'Order', '', `
			f.DB.Exec(t, fmt.Sprintf(insert+`type, '{}', %s, NULL FROM unnest('{excluded,a}'::text[]) type, generate_series(1, %d) i`, c.value, keys))
			published := func(n int64) int64 {
				fixture.Await(t, "the events are acknowledged", func() bool { return g[0].Status().Published+g[1].Status().Published >= n })
				return g[0].Status().Published
			}

			first := published(keys)
			for _, r := range f.Events(t, keys) {
				f.DB.Exec(t, fmt.Sprintf(insert+`'b', '{}', %s, '%s' FROM generate_series(1, 1) i`, c.value, r.Key))
			}
			if both := published(2 * keys); first == 0 || first == keys || both != 2*first {
				t.Errorf("shard 1 owns %d of %d aggregate ids, and %d of the same partition keys", first, keys, both-first)
			}
			g.stop(t)
			awaitSQL(t, f, fmt.Sprint(keys, " excluded"), "SELECT count(*) || ' ' || min(event_type) FROM outbox WHERE published_at IS NULL")
		})
	}
}

func TestUnusableKeysAreRefusedByName(t *testing.T) {
	t.Parallel()
	for settings, text := range map[string]string{
		"ROUTER_FORMAT=debezium":                                     "OUTBOX_COLUMN_PARTITION_KEY=-",
		"OUTBOX_COLUMN_AGGREGATE_ID=- OUTBOX_COLUMN_PARTITION_KEY=-": "has none",
		"OUTBOX_COLUMN_AGGREGATE_ID=document.id":                     "not jsonb",
		"OUTBOX_COLUMN_PARTITION_KEY=-":                              "is sharded by",
	} {
		t.Run(text, func(t *testing.T) {
			t.Parallel()
			f := newFixture(t, "RELAY_MODE=polling")
			f.DB.Exec(t, "ALTER TABLE outbox ADD document json")
			command(t, f, 0, "now has 2 shards", "reshard", "2")
			setenv(f, settings)
			if err := start(t, f, 2)[0].Wait(t); err == nil || !strings.Contains(err.Error(), text) {
				t.Errorf("the relay returned %v, want %q", err, text)
			}

			command(t, f, 1, text, "doctor", "--json")
			command(t, f, 1, text, "reshard", "3")
			command(t, f, 0, "now has 1 shard", "reshard", "1")
		})
	}
}

// Each shard publishes its part of the existing rows, and then streams.
func TestFirstStartWithExistingRows(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct{ migrate, settings string }{
		"partitioned": {"--partitioned", "RELAY_MODE=auto"},
		"hot":         {"--hot", "RELAY_MODE=auto"},
		"snapshot":    {"", "RELAY_AFTER_PUBLISH=keep OUTBOX_COLUMN_PUBLISHED_AT=- RELAY_EXISTING_ROWS=publish"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			f := newFixture(t)
			f.Table.Name = "events"
			setenv(f, "OUTBOX_TABLE=events REPLICATION_PUBLICATION=events")
			command(t, f, 0, "", strings.Fields("migrate up "+c.migrate)...)
			setenv(f, c.settings)
			w := f.Writer(t)
			write(t, w)
			g := start(t, f, 2).await(t, "streaming")
			write(t, w)
			f.Events(t, 2*keys)
			g.stop(t)
			verifyOnce(t, f, w.Committed())
		})
	}
}

// A row of the first shard is dead-lettered with a key of the second, which is stopped. The second
// must not take that position for its own progress and skip its backlog.
func TestDeadLetterOfAnotherStreamIsNoProgress(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	w := f.Writer(t)
	g := start(t, f, 2).await(t, "streaming")
	g[1].Stop(t)
	write(t, w)
	const key = "(SELECT min(k::text) FROM generate_series(1, 99) k WHERE abs(hashtextextended(k::text, 0) %% 2) + 1 = %d)"
	f.DB.Exec(t, fmt.Sprintf("INSERT INTO outbox (aggregate_type, aggregate_id, event_type, topic) VALUES ('Order', "+key+", 'created', 'not a topic');"+
		"UPDATE outbox SET aggregate_id = "+key+" WHERE topic IS NOT NULL", 1, 2))
	awaitSQL(t, f, "1 0", "SELECT count(*) || ' ' || count(letter_position) FROM outbox_dead_letter")
	start(t, f, 2)
	verifyOnce(t, f, w.Committed())
}
