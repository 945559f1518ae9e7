package delivery

import (
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"walrelay/test/harness/oracle"
	"walrelay/test/integration/fixture"
)

// A relay is suspended for longer than wal_sender_timeout and another takes over. On resuming, it
// must not produce the rows buffered on its dead connection.
func TestExpiredLeaseStopsProducing(t *testing.T) {
	t.Parallel()
	f := fixture.New(t)
	first := f.Binary(t).Ready(t)
	second := f.Relay(t).Ready(t)
	second.Await(t, "standby: another relay holds the lock")
	load := f.StartLoad(t, oracle.Load{Rows: 20})
	f.Events(t, 200)

	first.Pause(t)
	fixture.Await(t, "the second relay streams", func() bool { return second.Status().Phase == "streaming" })
	stopped := f.DB.Text(t, "SELECT max(id) FROM outbox")
	f.DB.Eventually(fixture.Within(t, fixture.Limit), t, "0", "SELECT count(*) FROM outbox WHERE published_at IS NULL AND id <= "+stopped)

	first.Continue(t)
	fixture.Await(t, "the first relay stands by", func() bool {
		return strings.Contains(first.Log(), "standby: another relay holds the lock") || !first.Running()
	})
	fixture.Contains(t, first.Log(), `"reason":"lease"`)

	all := load.Stop()
	f.Settled(t)
	second.Stop(t)
	first.Ready(t).Stop(t)
	v := f.Verify(t, all)
	t.Logf("%d events, %d duplicates", len(all), v.Duplicates)
}

// The Kafka client of a suspended leader still holds records that it was retrying. After a takeover
// they would follow newer events of their key.
func TestExpiredLeaseDiscardsBufferedRecords(t *testing.T) {
	t.Parallel()
	var leaders []*suspendedLeader
	for _, mode := range []string{"wal", "polling"} { // both wait for their takeover at the same time
		leaders = append(leaders, suspendLeader(t, mode))
	}

	for _, l := range leaders {
		l.f.Settled(t)
		l.relay.Continue(t)
		fixture.Await(t, "the former leader stands by", func() bool { return strings.Contains(l.relay.Log(), "standby: another relay holds the lock") })
		ends, err := l.admin.ListEndOffsets(t.Context(), "orders")
		if end, _ := ends.Lookup("orders", 0); err != nil || end.Offset != 3 {
			t.Errorf("%s: the topic has %d records, want 3 (%v)", l.f.Config(t).Relay.Mode, end.Offset, err)
		}
	}
}

type suspendedLeader struct {
	f     *fixture.Fixture
	relay *fixture.Binary
	admin *kadm.Client
}

// suspendLeader commits three events, and suspends the leader while it retries the second.
func suspendLeader(t *testing.T, mode string) *suspendedLeader {
	kafka, err := kfake.NewCluster(kfake.NumBrokers(1), kfake.SeedTopics(1, "orders"))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(kafka.Close)

	client, err := kgo.NewClient(kgo.SeedBrokers(kafka.ListenAddrs()...))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(client.Close)

	f := fixture.New(t, fixture.Set("RELAY_MODE", mode), fixture.Set("KAFKA_BROKERS", kafka.ListenAddrs()[0]), fixture.Set("ROUTER_TOPIC", "orders"))
	first := f.Binary(t).Ready(t)
	w := f.Writer(t)
	fixture.Commit(t, w, fixture.Order("a"))
	f.Settled(t)

	standby := f.Relay(t).Ready(t)
	outage := kafka.Fault(kfake.Fault{Keys: []kmsg.Key{kmsg.Produce}, Err: kerr.NotEnoughReplicas, Count: -1})
	fixture.Commit(t, w, fixture.Order("a"))
	fixture.Await(t, "the leader retries", func() bool { return outage.Hits() > 0 })

	first.Pause(t)
	fixture.Commit(t, w, fixture.Order("a"))
	var removing sync.WaitGroup
	t.Cleanup(removing.Wait)

	removing.Go(func() { // not earlier, or a request that is already on the wire could succeed
		for standby.Status().Phase == "standby" && t.Context().Err() == nil {
			time.Sleep(20 * time.Millisecond)
		}
		outage.Remove()
	})
	return &suspendedLeader{f, first, kadm.NewClient(client)}
}
