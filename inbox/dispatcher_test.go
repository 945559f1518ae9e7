package inbox_test

import (
	"context"
	"crypto/rand"
	"fmt"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"walrelay/inbox"
	"walrelay/test/harness"
)

// gate is a handler that hangs in one event until it is opened.
type gate struct {
	eventID string
	entered atomic.Bool
	open    chan struct{}
}

func newGate(eventID string) *gate { return &gate{eventID: eventID, open: make(chan struct{})} }

func (g *gate) handle(ctx context.Context, tx pgx.Tx, e inbox.Event) error {
	if e.ID == g.eventID {
		g.entered.Store(true)
		select {
		case <-g.open:
		case <-ctx.Done():
		}
	}
	return recordEffect(ctx, tx, e)
}

// hungPartition is a consumer that hangs at offset 1 of orders, which has more records than fit in the queues.
type hungPartition struct {
	*testEnv
	*gate
	stop    func()
	client  atomic.Pointer[kgo.Client]
	clients atomic.Int32
	polled  atomic.Int32
}

const hungRecords = 60

func (h *hungPartition) OnNewClient(*kgo.Client) { h.clients.Add(1) }

func (h *hungPartition) OnFetchRecordUnbuffered(*kgo.Record, bool) { h.polled.Add(1) }

func (h *hungPartition) paused() bool {
	return len(h.client.Load().PauseFetchPartitions(nil)["orders"]) > 0
}

func startHung(t *testing.T, opts ...kgo.Opt) *hungPartition {
	h := &hungPartition{testEnv: newEnv(t), gate: newGate("1")}
	payload := make([]byte, 800_000)
	rand.Read(payload)

	records := []*kgo.Record{withHeaders("payments", "p", "event_id", "first")}
	for i := range hungRecords {
		r := record("a", fmt.Sprint(i))
		r.Value = payload
		records = append(records, r)
	}
	h.produce(t, records...)

	assigned := kgo.OnPartitionsAssigned(func(_ context.Context, client *kgo.Client, _ map[string][]int32) { h.client.Store(client) })
	h.stop = h.start(t, inbox.Consumer[pgx.Tx]{Handle: h.handle}, append(opts, assigned, kgo.WithHooks(h), kgo.AutoCommitInterval(time.Hour))...)
	harness.Eventually(t, "the handler hung", h.entered.Load)
	harness.Eventually(t, "the partition was paused", h.paused)
	return h
}

func (h *hungPartition) expectCommitted(t *testing.T, want int64) {
	t.Helper()
	offsets, err := kadm.NewClient(h.producer(t)).FetchOffsets(t.Context(), "billing")
	check(t, err)
	if got, _ := offsets.Lookup("orders", 0); got.At != want {
		t.Errorf("committed offset %d, want %d", got.At, want)
	}
}

func (h *hungPartition) expectAllInOrder(t *testing.T) {
	t.Helper()
	h.await(t, `SELECT string_agg(event, ' ' ORDER BY nr) FROM effects WHERE event LIKE 'a:%'`,
		h.db.Text(t, fmt.Sprintf(`SELECT string_agg('a:' || n, ' ') FROM generate_series(0, %d) n`, hungRecords-1)))
}

func TestHungPartitionDelaysNoOther(t *testing.T) {
	h := startHung(t)
	h.produce(t, withHeaders("payments", "p", "event_id", "second"))
	h.await(t, sortedEffects, "a:0 p:first p:second")
	if n := h.polled.Load(); n >= hungRecords {
		t.Errorf("%d records were polled although the handler hangs", n)
	}
	if n := h.clients.Load(); n != 1 {
		t.Errorf("the caller's plugin saw %d clients", n)
	}
	close(h.open)
	h.expectAllInOrder(t)
}

func TestStopCommitsOnlyFinishedRecords(t *testing.T) {
	h := startHung(t)
	h.stop()
	h.expectCommitted(t, 1)
}

func TestRevokedPartitionIsCommittedAndResumed(t *testing.T) {
	var revoked, pausedWhenRevoked atomic.Bool
	// With the range balancer, every rebalance revokes all partitions.
	h := startHung(t, kgo.Balancers(kgo.RangeBalancer()), kgo.OnPartitionsRevoked(func(_ context.Context, client *kgo.Client, _ map[string][]int32) {
		pausedWhenRevoked.Store(len(client.PauseFetchPartitions(nil)) > 0)
		revoked.Store(true)
	}))

	revoked.Store(false)
	h.client.Load().ForceRebalance()
	harness.Eventually(t, "the caller's hook ran", revoked.Load)
	h.expectCommitted(t, 1)
	if pausedWhenRevoked.Load() {
		t.Error("the revoked partition is still paused")
	}

	harness.Eventually(t, "the queue was full again", h.paused)
	close(h.open)
	h.expectAllInOrder(t)
}

func TestLostPartitionIsResumed(t *testing.T) {
	var resumed atomic.Bool
	h := startHung(t, kgo.OnPartitionsLost(func(_ context.Context, client *kgo.Client, _ map[string][]int32) {
		resumed.Store(len(client.PauseFetchPartitions(nil)) == 0)
	}))
	h.failHeartbeat()
	harness.Eventually(t, "the caller's hook found the partition resumed", resumed.Load)
	close(h.open)
	h.expectAllInOrder(t)
}
