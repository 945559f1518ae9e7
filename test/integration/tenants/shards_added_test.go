package tenants

import (
	"fmt"
	"strings"
	"testing"
)

func TestShardsContinueAfterAPartitionKeyIsAdded(t *testing.T) {
	t.Parallel()
	for _, mode := range []string{"wal", "polling"} {
		t.Run(mode, func(t *testing.T) {
			t.Parallel()
			f := newFixture(t, "RELAY_MODE="+mode, "KAFKA_TOPIC_PARTITIONS=1", "OUTBOX_COLUMN_PARTITION_KEY=tenant")
			insert := func(from int, tenant string) {
				f.DB.Exec(t, fmt.Sprintf(`INSERT INTO outbox (aggregate_type, aggregate_id, event_type, payload, tenant)
					SELECT 'Order', i, 'Created', to_jsonb(i), %s FROM generate_series(%d, %d) i`, tenant, from, from+keys-1))
			}

			g := start(t, f, 2).await(t, phases[mode])
			f.DB.Exec(t, "ALTER TABLE outbox ADD tenant text")
			insert(0, "NULL")
			f.Settled(t)

			g.stop(t)
			g = start(t, f, 2)
			insert(keys, "NULL")
			f.Settled(t)
			command(t, f, 0, "was split without the column", "doctor", "--json")

			// Both shards have rows of this key, so neither can publish them in order.
			insert(2*keys, "'acme'")
			for _, r := range g {
				if err := r.Wait(t); err == nil || !strings.Contains(err.Error(), "reshard 1 --from-table") {
					t.Fatalf("the relay returned %v, want a refusal", err)
				}
			}

			command(t, f, 0, "now has 1 shard", "reshard", "1", "--from-table")
			command(t, f, 0, "now has 2 shards", "reshard", "2")
			start(t, f, 2)
			f.Settled(t)

			records := f.ReadAll(t)
			if len(records) != 3*keys {
				t.Fatalf("Kafka has %d records, want %d", len(records), 3*keys)
			}

			for i, r := range records[2*keys:] {
				if want := fmt.Sprint(2*keys + i); string(r.Key) != "acme" || string(r.Value) != want {
					t.Errorf("got %s=%s, want acme=%s", r.Key, r.Value, want)
				}
			}
		})
	}
}
