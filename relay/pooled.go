package relay

import (
	"context"
	"time"

	"walrelay/internal/conn/postgres"
	"walrelay/internal/engine/monitor"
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

// pooledHost returns the host of a relay that uses the connection and the producer of a worker.
func (r *Relay) pooledHost(t *pool.Table) *host {
	r.sink = t.Producer()
	return &host{
		Host: t, polling: t.Hosting(), sessionContext: t.BetweenTurns, interval: t.Stretch,
		monitors:    []func(context.Context){r.monitorPooled},
		runProducer: func(context.Context) error { return nil }, closeProducer: func(context.Context) {}, abort: t.Abort,
		published:    func() int64 { return t.Usage().Published },
		drained:      func() bool { return r.source.poll.State().Idle && !t.Queued() },
		reachesKafka: func() bool { return r.sink.Reachable() == nil },
		describe: func(s *monitor.Snapshot) {
			if t.HasTurn() {
				s.OldestInFlight, s.UnavailableTopics = r.sink.Oldest(), r.sink.Waiting()
			}
			usage := t.Usage()
			s.Rejections, s.LastRejection = usage.Rejections, usage.LastRejection
		},
	}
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
