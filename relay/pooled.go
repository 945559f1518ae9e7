package relay

import (
	"context"
	"time"

	"walrelay/internal/conn/postgres"
	"walrelay/internal/engine/pool"
)

// NewPool returns workers for relays that have these options except for their table, poll, and
// deliver at least once. With RELAY_MODE=auto in o, a temporary slot wakes them. It opens no connection.
func NewPool(o Options) (*pool.Pool, error) {
	outbox, _, err := newOutbox(o)
	if err != nil {
		return nil, err
	}
	o.followPrimary(outbox)
	o.Kafka.BufferBytes = o.windowBytes()
	return pool.New(pool.Options{Database: outbox.Database, Queries: o.Member.Queries, Kafka: o.Kafka, KafkaOpts: o.KafkaOpts,
		Registry: o.Registry, Log: o.Log, Slot: o.Relay.Mode == Auto, MaxRetainedWAL: o.Replication.MaxRetainedWAL})
}

// leavePool ends the turn of a pooled table after a session, and releases its lock.
func (m *sources) leavePool() {
	if t := m.member.Pooled; t != nil {
		t.Close()
	}
}

// pauseInterval returns the time between two checks of a pause. A request wakes a pooled table.
func (m *sources) pauseInterval() time.Duration {
	if t := m.member.Pooled; t != nil {
		return t.Stretch(pauseCheckInterval, true)
	}
	return pauseCheckInterval
}

// monitorPooled runs the checks that a pooled table needs on one goroutine.
func (r *Relay) monitorPooled(ctx context.Context) {
	topics := r.source.newTopicMonitor()
	for postgres.Sleep(ctx, topicCheckInterval) == nil {
		r.partitions.tick(ctx)
		topics.tick(ctx)
	}
}

// awaitPartitions delays the next session of a pooled table while it would occupy its worker. It
// returns false if ctx is cancelled first.
func (r *Relay) awaitPartitions(ctx context.Context) bool {
	for r.partitions.blocked.Load() {
		if postgres.Sleep(ctx, partitionCheckInterval) != nil {
			return false
		}
	}
	return true
}

// watchDeadLetters returns a function that reports whether dead letters may have been written since
// its last call. Every new session counts, even without open dead letters: those that it has just
// published or discarded may have no copy yet.
func (m *sources) watchDeadLetters() func() bool {
	type state struct {
		session time.Time
		rows    int
	}
	var seen state
	return func() bool {
		now := state{m.phaseSince(), m.deadLetters.Rows()}
		changed := now != seen
		if _, unwritten := m.deadLetters.Buffer.Counts(); unwritten == 0 {
			seen = now
		}
		return changed
	}
}
