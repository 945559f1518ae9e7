package tenants

import (
	"context"
	"fmt"
	"testing"
	"time"

	"walrelay/postgres/deadletter"
	"walrelay/postgres/shard"
	"walrelay/postgres/table"
	"walrelay/test/integration/fixture"
)

// Without its key, the dead letter of an undecodable row would belong to shard 1, whichever shard
// streamed it.
func TestDeadLettersWithAJSONKeyStayInTheirShard(t *testing.T) {
	t.Parallel()
	f := newFixture(t, "OUTBOX_COLUMN_AGGREGATE_ID=payload.id")
	f.DB.Exec(t, "ALTER TABLE outbox ALTER event_type DROP NOT NULL")
	g := start(t, f, 2).await(t, "streaming")
	f.DB.Exec(t, fmt.Sprintf(`INSERT INTO outbox (aggregate_type, aggregate_id, event_type, payload)
		SELECT 'Order', '', NULL, jsonb_build_object('id', i) FROM generate_series(1, %d) i`, keys))
	awaitSQL(t, f, fmt.Sprint(keys, " undecodable"),
		"SELECT concat(count(letter_position), ' ', min(letter_code)) FROM outbox_dead_letter WHERE letter_key = payload ->> 'id'")
	g.stop(t)

	// The completed dead letters of one shard must not count towards the limit of another.
	f.DB.Exec(t, "UPDATE outbox_dead_letter SET letter_done_at = now()")
	cfg := f.Config(t)
	conn := f.DB.Connect(t)
	o, err := table.NewOutbox(cfg.Database.URL, cfg.Outbox, cfg.Relay.AfterPublish, nil)
	if err != nil {
		t.Fatal(err)
	}

	v, err := o.Describe(t.Context(), conn)
	if err != nil {
		t.Fatal(err)
	}

	schema, why, err := deadletter.For(&o).ReadSchema(t.Context(), conn, v)
	if err != nil || why != "" {
		t.Fatal(why, err)
	}

	for _, o.Shard = range shard.All(2) {
		survey, err := deadletter.For(&o).Survey(t.Context(), conn, schema, context.Context.Err)
		if err != nil {
			t.Fatal(err)
		}
		rows, _, err := deadletter.For(&o).Completed(t.Context(), conn, schema, survey)
		want := f.DB.Text(t, "SELECT count(*) FROM outbox WHERE "+o.Shard.OwnsSQL("(payload ->> 'id')"))
		if err != nil || len(rows) == 0 || fmt.Sprint(len(rows)) != want {
			t.Errorf("shard %s: got %d completed dead letters and %v, want %s", o.Shard, len(rows), err, want)
		}
	}
}

// The relay checks for deleted dead letters once a minute, so both setups share that wait.
func TestDeletedDeadLettersInShardsAndThePool(t *testing.T) {
	t.Parallel()
	ts := newPooledTenants(t, 1)
	p := ts.start(t)
	f := newFixture(t, "RELAY_DELIVERY=exactly-once")
	g := start(t, f, 2).await(t, "streaming")
	outboxes := map[string]*fixture.Fixture{"t_01.outbox": ts.Fixture, "outbox": f}
	const waiting = "SELECT count(*) FROM %s_dead_letter WHERE letter_done_at IS NULL"
	for name, f := range outboxes {
		f.DB.Exec(t, fmt.Sprintf(`INSERT INTO %s (aggregate_type, aggregate_id, event_type, payload, topic)
			SELECT 'Order', i %% %[2]d, 'Placed', '{}', CASE WHEN i <= %[2]d THEN 'not a topic' END FROM generate_series(1, 2 * %[2]d) i`, name, keys))
		awaitSQL(t, f, fmt.Sprint(2*keys), fmt.Sprintf(waiting, name))
		f.DB.Exec(t, "DELETE FROM "+name+"_dead_letter WHERE letter_reason = 'poison'")
	}

	for name, f := range outboxes {
		f.DB.Eventually(fixture.Within(t, 2*time.Minute+fixture.Limit), t, "0", fmt.Sprintf(waiting, name))
		f.Events(t, keys)
	}
	g.stop(t)
	p.Stop(t)
}
