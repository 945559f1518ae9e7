package slot

import (
	"testing"

	"walrelay/test/integration/fixture"
)

// Without a unique index on the ids, polling and streaming settle rows with different statements on one connection.
func TestSwitchToStreamingWithoutUniqueIDs(t *testing.T) {
	t.Parallel()
	const columns = `id uuid NOT NULL DEFAULT gen_random_uuid(), aggregate_type text NOT NULL, aggregate_id text NOT NULL, event_type text NOT NULL,
		payload jsonb, headers jsonb, topic text, created_at timestamptz NOT NULL DEFAULT now(), published_at timestamptz`
	for name, schema := range map[string]string{
		"partitioned by time": "CREATE TABLE outbox (" + columns + ", PRIMARY KEY (id, created_at)) PARTITION BY RANGE (created_at);" +
			"CREATE TABLE outbox_current PARTITION OF outbox DEFAULT",
		"no primary key": "CREATE TABLE outbox (" + columns + "); CREATE INDEX ON outbox (id); ALTER TABLE outbox REPLICA IDENTITY FULL",
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			f := auto(t, fixture.Bare(), fixture.Set("OUTBOX_COLUMN_EVENT_ID", "-"))
			f.DB.Exec(t, schema)
			f.Walrelay(t, 0, "migrate", "up")

			f.DB.Exec(t, insert(1))
			r := f.Relay(t)
			awaitMode(t, r, "wal")
			f.DB.Exec(t, insert(2))
			f.Settled(t)
			if n := r.Reconnects(t); n > 0 {
				t.Errorf("%d sessions have failed at the first start", n)
			}

			dropSlot(t, f)
			f.DB.Exec(t, insert(3))
			f.Settled(t)
			awaitMode(t, r, "wal")
			f.DB.Exec(t, insert(4))
			f.Settled(t)
			r.Stop(t)
			expect(t, f, "1 2 3 4")
		})
	}
}
