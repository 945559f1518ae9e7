package main

import (
	"context"
	"fmt"
	"slices"
)

const (
	messagePrefix = "outbox"

	// The ids of the peers that read logical messages.
	messagesPeer         = "messages"
	debeziumMessagesPeer = "debezium-messages"
)

// emitSQL returns an expression that writes what an INSERT of the same expressions would, as a logical
// message. The event id, which a row gets from its column's default, is generated in the same way.
func emitSQL(key, payload string) string {
	return fmt.Sprintf(`pg_logical_emit_message(true, '%s', json_build_object('event_id', gen_random_uuid(),
  'aggregate_type', 'order', 'aggregate_id', %s, 'event_type', 'OrderCreated', 'payload', %s)::text)`, messagePrefix, key, payload)
}

func (b *bench) messageRelay() peer {
	return peer{
		id: messagesPeer, name: "walrelay, messages", version: b.relayVersion(), after: "keep", messages: true,
		settings: "RELAY_AFTER_PUBLISH=keep REPLICATION_MESSAGE_PREFIX=" + messagePrefix,
		launch:   launch{env: []string{"REPLICATION_MESSAGE_PREFIX=" + messagePrefix, "RELAY_KEEP_DEAD_LETTERS=true"}},
	}
}

// compareMessages compares logical messages with rows that are kept, for walrelay and tuned Debezium.
func (b *bench) compareMessages(ctx context.Context) error {
	all, err := b.selectedPeers(ctx, []string{"keep", messagesPeer, "debezium-tuned", debeziumMessagesPeer})
	if err != nil {
		return err
	}

	for i := range all {
		all[i].drainOnly = false
	}

	results, err := b.race(ctx, all, b.selectedPhases(b.speedPhases()))
	b.result.Peers = append(b.result.Peers, results...)
	if ours := slices.IndexFunc(all, func(p peer) bool { return p.id == messagesPeer }); ours >= 0 {
		rates := results[ours].values(catchUpFigure)
		for i, other := range results {
			for round, rate := range other.values(catchUpFigure) {
				if i != ours && round < len(rates) {
					b.result.record("catch-up of messages ÷ "+other.Name, rates[round]/rate, "")
				}
			}
		}
	}
	return err
}
