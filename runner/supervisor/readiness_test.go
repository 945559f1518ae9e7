package supervisor

import (
	"context"
	"log/slog"
	"strings"
	"sync"
	"testing"
	"time"

	"walrelay/config"
	"walrelay/test/harness"
	"walrelay/test/integration/fixture"
)

// startReplica runs pipelines a and b as if startupTime had passed.
func startReplica(t *testing.T, a, b *fixture.Fixture) (g *Group, stop func()) {
	t.Helper()
	pipelines := []config.Pipeline{{Name: "a", Config: a.Config(t)}, {Name: "b", Config: b.Config(t)}}
	g, err := NewGroup(pipelines, "", slog.New(slog.DiscardHandler), noLimit{})
	if err != nil {
		t.Fatal(err)
	}

	g.created = time.Now().Add(-startupTime)
	ctx, cancel := context.WithCancel(t.Context())
	var running sync.WaitGroup
	running.Go(func() { _ = g.Run(ctx) }) // it reports the abort
	stop = func() { cancel(); g.Abort(); running.Wait() }
	t.Cleanup(stop)
	return g, stop
}

func TestMisconfiguredReplicaIsNotReady(t *testing.T) {
	t.Parallel()
	polling := fixture.Set("RELAY_MODE", "polling")
	a := fixture.New(t, polling)
	b := fixture.New(t, polling)
	_, stopOld := startReplica(t, a, b)
	fixture.Commit(t, b.Writer(t), fixture.Order("1"))
	b.Settled(t)

	awaitBlocked := func(g *Group, reason string) {
		fixture.Await(t, reason, func() bool {
			othersReady := g.relays()[0].Ready() == nil
			err := ReplicaReady(g.Pipelines())
			return othersReady && err != nil && strings.Contains(err.Error(), reason)
		})
	}

	b.Setenv("RELAY_SHARDS", "2")
	g, stop := startReplica(t, a, b)
	awaitBlocked(g, "walrelay --pipeline b reshard 2")
	stop()

	unreachable := harness.NewProxy(t)
	unreachable.Refuse()
	b.Setenv("RELAY_SHARDS", "1")
	b.Setenv("KAFKA_BROKERS", unreachable.Addr())
	g, _ = startReplica(t, a, b)
	awaitBlocked(g, "pipeline b")

	stopOld()
	fixture.Await(t, "readiness once no replica can publish b", func() bool { return ReplicaReady(g.Pipelines()) == nil })
	fixture.Await(t, "unreadiness without any ready pipeline", func() bool { return ReplicaReady(g.relays()[1:]) != nil })
}
