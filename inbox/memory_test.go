package inbox_test

import (
	"context"
	"crypto/rand"
	"fmt"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"walrelay/inbox"
	"walrelay/test/harness"
)

// pollCounter is a kgo plugin that counts the polled records.
type pollCounter struct{ atomic.Int32 }

func (c *pollCounter) OnFetchRecordUnbuffered(_ *kgo.Record, polled bool) {
	if polled {
		c.Add(1)
	}
}

const (
	largePayload = 900_000 // bytes
	fullQueues   = 75      // the fewest such events that exceed 64 MiB
)

func TestPollingStopsWhileTheQueuesAreFull(t *testing.T) {
	env := newEnv(t)
	env.fillPartitions(t, 100, make([]byte, largePayload))
	var polled pollCounter
	var client clientCapture
	start := func(handlers *barrier) (stop func()) {
		polled.Store(0)
		c := inbox.Consumer[pgx.Tx]{Handle: func(ctx context.Context, _ pgx.Tx, _ inbox.Event) error { return handlers.wait(ctx) }}
		// Each fetch returns one record, and each rebalance revokes all partitions.
		return env.start(t, c, kgo.FetchMaxBytes(1), kgo.Balancers(kgo.RangeBalancer()), kgo.WithHooks(&polled, &client))
	}

	expectPolled := func(want int32) {
		t.Helper()
		harness.Eventually(t, "the queues were full", func() bool { return polled.Load() >= want })
		time.Sleep(200 * time.Millisecond) // no event shows that a poll does not happen
		if got := polled.Load(); got != want {
			t.Fatalf("%d records were polled, want %d", got, want)
		}
	}

	// The wait ends with a revocation, with a shutdown, and when events finish.
	stop := start(newBarrier())
	expectPolled(fullQueues)
	client.Load().ForceRebalance()
	expectPolled(2 * fullQueues)
	stop()

	handlers := newBarrier()
	start(handlers)
	expectPolled(fullQueues)
	close(handlers.open)
	env.await(t, claimCount, "100")
}

// largestResponse is a kgo plugin that records the size of the largest response to a fetch.
type largestResponse struct{ atomic.Int64 }

func (r *largestResponse) OnBrokerRead(_ kgo.BrokerMetadata, key int16, bytes int, _, _ time.Duration, _ error) {
	if key == kmsg.Fetch.Int16() {
		r.Store(max(r.Load(), int64(bytes)))
	}
}

func TestFetchesAreSmallByDefault(t *testing.T) {
	env := newEnv(t)
	payload := make([]byte, largePayload)
	rand.Read(payload)
	env.fillPartitions(t, 12, payload)

	var largest largestResponse
	env.start(t, inbox.Consumer[pgx.Tx]{}, kgo.WithHooks(&largest))
	env.await(t, claimCount, "12")
	if got := largest.Load(); got < largePayload || got > 4<<20 {
		t.Errorf("the largest fetch had %d bytes, want from one record to 4 MiB", got)
	}
}

// The records are compressed, so one fetch of the hanging partition exceeds the limit for all queues.
func TestHungPartitionWithALargeFetchDelaysNoOther(t *testing.T) {
	env := newEnv(t)
	payload := make([]byte, largePayload)
	records := []*kgo.Record{payment("p", "first")}
	for i := range fullQueues + 1 {
		r := record("a", fmt.Sprint(i))
		r.Value = payload
		records = append(records, r)
	}
	env.produce(t, records...)

	hung := newGate("0")
	env.start(t, inbox.Consumer[pgx.Tx]{Handle: hung.handle}, kgo.FetchMaxBytes(10<<20), kgo.FetchMaxPartitionBytes(10<<20))
	harness.Eventually(t, "the handler hung", hung.entered.Load)
	env.produce(t, payment("p", "second"))
	env.await(t, orderedEffects, "p:first p:second")
}
