package tenants

import (
	"fmt"
	"regexp"
	"testing"

	"walrelay/test/harness"
	"walrelay/test/harness/oracle"
	"walrelay/test/integration/fixture"
)

var activeRelay = regexp.MustCompile(`(?m)^walrelay_standby\{.*\} 0$`)

// awaitShares waits until each replica runs n relays.
func awaitShares(t *testing.T, n int, replicas ...*fixture.Binary) {
	t.Helper()
	fixture.Await(t, fmt.Sprint(n, " relays on each replica"), func() bool {
		for _, r := range replicas {
			if r.Addr(t); len(activeRelay.FindAllString(r.Metrics(t), -1)) != n {
				return false
			}
		}
		return true
	})
}

func TestReplicasShareTakeOverAndRebalance(t *testing.T) {
	t.Parallel()
	once := fixture.Set("RELAY_DELIVERY", "exactly-once")
	all := []*fixture.Fixture{
		fixture.New(t, once), fixture.New(t, once),
		fixture.New(t, once, fixture.Set("RELAY_MODE", "polling"), fixture.Set("RELAY_SHARDS", "4")),
	}

	start := func() *fixture.Binary { return fixture.Command(t, environ(all...), "run") }
	first := start().Ready(t)
	awaitShares(t, 6, first)

	var loads []*fixture.Load
	for _, f := range all {
		loads = append(loads, f.StartLoad(t, oracle.Load{Writers: 1}))
	}

	second := start()
	third := start()
	awaitShares(t, 2, first, second, third)

	first.Kill(t)
	awaitShares(t, 3, second, third)
	for i, f := range all {
		committed := loads[i].Stop()
		f.Settled(t)
		if r := f.Verify(t, committed); r.Duplicates != 0 {
			t.Errorf("pipeline %d has %d duplicates", i, r.Duplicates)
		}
	}
}

func TestReplicaWithoutKafkaGetsNoWork(t *testing.T) {
	t.Parallel()
	f := fixture.New(t, fixture.Set("RELAY_MODE", "polling"), fixture.Set("RELAY_SHARDS", "2"))
	proxy := harness.NewProxy(t)
	proxy.To(f.Kafka.Brokers())
	proxy.Refuse()
	cutOff := fixture.Command(t, f.RelayEnviron(t, "KAFKA_BROKERS="+proxy.Addr()), "run")
	awaitShares(t, 2, cutOff) // even without Kafka, a leader must run the disk guard

	healthy := f.Binary(t)
	awaitMetric(t, healthy, `walrelay_polling{shard="1"} 1`)
	awaitMetric(t, healthy, `walrelay_polling{shard="2"} 1`)

	publish(t, f)
	for _, addr := range []string{healthy.Addr(t), "off"} {
		run(t, append(f.Environ(), "HTTP_ADDR="+addr), "status", 0, "shard 1/2", "shard 2/2")
	}
	fixture.Contains(t, healthy.Metrics(t), `walrelay_mode{mode="polling",shard="2"} 1`)
	proxy.Resume()
	awaitShares(t, 1, cutOff, healthy)
}

func TestReplicasSurviveLostConnectionsAndAFreeze(t *testing.T) {
	harness.Only(t, harness.Long)
	t.Parallel()
	f := fixture.New(t, fixture.Set("RELAY_SHARDS", "2"))
	proxy, address := throughProxy(t, f)
	f.Setenv("DATABASE_URL", address)
	first := f.Binary(t)
	second := f.Binary(t)
	awaitShares(t, 1, first, second)

	proxy.Cut()
	awaitLog(t, first, "cannot coordinate")
	publish(t, f)
	awaitShares(t, 1, first.Ready(t), second.Ready(t))

	first.Pause(t)
	awaitShares(t, 2, second)
	publish(t, f)
	first.Continue(t)
	awaitShares(t, 1, first, second)
	publish(t, f)
	f.Verify(t, f.Rows(t))
}
