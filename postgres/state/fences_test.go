package state_test

import (
	"maps"
	"slices"
	"testing"

	"walrelay/checkpoint"
	"walrelay/postgres/state"
)

// Release 0.15.0 stores these texts in row 0 if the table has shards or logical messages.
func TestStoredFencesAreIgnored(t *testing.T) {
	const (
		shards   = "this table is sharded: upgrade walrelay, or run walrelay reshard 1"
		messages = "this table has logical messages: upgrade walrelay, or follow docs/messages.md#rollback"
	)
	r := newRig(t, checkpoint.Mark, checkpoint.Mark)

	for _, snapshot := range []string{"", "700:703:701"} {
		_, err := r.conn.Exec(t.Context(), `UPDATE public.walrelay_state SET snapshot = $1::text || $2::text,
			paused_topics = jsonb_build_object('/messages', $2::text, '/shards', $3::text, 'shop.order.created', now()) WHERE shard = 0`,
			snapshot, messages, shards)
		must(t, err)

		pause, err := state.PauseOf(r.Outbox).Read(t.Context(), r.conn)
		must(t, err)
		if topics := slices.Collect(maps.Keys(pause.Topics)); !slices.Equal(topics, []string{"shop.order.created"}) {
			t.Errorf("the paused topics are %q, want only shop.order.created", topics)
		}

		stored, _, err := state.PhaseOf(r.Outbox).ReadIfAvailable(t.Context(), r.conn, r.info)
		must(t, err)
		if stored.Snapshot != snapshot {
			t.Errorf("the snapshot is %q, want %q", stored.Snapshot, snapshot)
		}
	}
}
