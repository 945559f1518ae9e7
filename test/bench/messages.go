package main

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
)

const (
	messagePrefix = "outbox"

	// The ids of the peers that read logical messages.
	messagesPeer         = "messages"
	debeziumMessagesPeer = "debezium-messages"

	memoryBacklog = 10 // multiple of --rows in section messages-memory
	// defaultMemoryLimit is the default of RELAY_MEMORY_LIMIT, in bytes.
	defaultMemoryLimit = 64 << 20
)

// emitSQL returns an expression that writes what an INSERT of the same expressions would, as a logical
// message. The event id, which a row gets from its column's default, is generated in the same way.
func emitSQL(key, payload string) string {
	return fmt.Sprintf(`pg_logical_emit_message(true, '%s', json_build_object('event_id', gen_random_uuid(),
  'aggregate_type', 'order', 'aggregate_id', %s, 'event_type', 'OrderCreated', 'payload', %s)::text)`, messagePrefix, key, payload)
}

func (b *bench) messageRelay() peer {
	return peer{
		id: messagesPeer, name: "walrelay, messages", version: b.result.Commit, after: "keep", messages: true,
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
	results, err := b.race(ctx, all, b.speedPhases())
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

// messageMemory verifies that the relay stays within its default memory limit on a large backlog.
func (b *bench) messageMemory(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, drainLimit)
	defer cancel()
	d, err := b.database(ctx, "message_memory")
	if err != nil {
		return err
	}
	d.messages = true
	relay, events := b.messageRelay(), memoryBacklog*b.rows
	if b.profile != "" {
		relay.launch.self = []string{profileCommand, filepath.Join(b.profile, "messages.pprof")}
	}
	var r peerResult
	if err := errors.Join(d.drainBacklog(ctx, relay, events, &r), d.close()); err != nil {
		return err
	}
	for _, s := range r.Series {
		b.result.record(fmt.Sprintf("%d messages: %s", events, s.Name), s.Values[0], s.Unit)
	}
	if peak := r.values(peakFigure)[0]; peak > mib(defaultMemoryLimit) && b.profile == "" { // the profiled relay is another program
		return fmt.Errorf("the peak RSS of %.1f MiB exceeds the default RELAY_MEMORY_LIMIT", peak)
	}
	return nil
}
