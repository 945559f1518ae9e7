package sink

import (
	"errors"
	"log/slog"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kmsg"

	"walrelay/router"
)

func TestKeysMoveToAddedPartitions(t *testing.T) {
	t.Parallel()
	for name, transactional := range map[string]bool{"at-least-once": false, "exactly-once": true} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			k := startFake(t, kfake.SeedTopics(1, "t"))
			r := start(t, k, func(c *Config) { c.Transactional = transactional })
			publish := func(key int) {
				to := &saver{acks: newAcks()}
				err := r.offer(to, 1, router.Record{Topic: "t", Key: []byte(strconv.Itoa(key))})
				if err == nil {
					err = to.wait(t, 1)[1]
				}
				if errors.Is(err, errTopicChanged) {
					r.resume(t, "shard")
				} else if err != nil {
					t.Fatal(err)
				}
			}
			if transactional {
				r.resume(t, "shard")
			}

			publish(0)
			if _, err := k.admin.CreatePartitions(t.Context(), 1, "t"); err != nil {
				t.Fatal(err)
			}

			for key, deadline := 1, time.Now().Add(infoRefresh/4); time.Now().Before(deadline); key++ {
				publish(key)
				if ends, _ := k.admin.ListEndOffsets(t.Context(), "t"); ends["t"][1].Offset > 0 {
					return
				}
				time.Sleep(50 * time.Millisecond) // paces the records until the monitor's next check
			}
			t.Fatal("the added partition received no record")
		})
	}
}

func TestBlockedTransactionIsReportedOnlyIfItPersists(t *testing.T) {
	k := startFake(t)
	var startMillis atomic.Int64
	k.fake.ControlKey(int16(kmsg.DescribeTransactions), func(req kmsg.Request) (kmsg.Response, error, bool) {
		k.fake.KeepControl()
		resp := req.ResponseKind().(*kmsg.DescribeTransactionsResponse)
		resp.TransactionStates = []kmsg.DescribeTransactionsResponseTransactionState{{
			TransactionalID: "test-shard", State: "PrepareAbort", StartTimestamp: startMillis.Load(),
			Topics: []kmsg.DescribeTransactionsResponseTransactionStateTopic{{Topic: "orders", Partitions: []int32{2}}},
		}}
		return resp, nil, true
	})

	// The producer does not run, so that only the test calls warnIfBlocked.
	log := &logBuffer{}
	p, err := New(startExactlyOnce(t, k, nil).cfg, prometheus.NewRegistry(), slog.New(slog.NewTextHandler(log, nil)))
	if err != nil {
		t.Fatal(err)
	}
	defer p.client.Load().Close()

	p.mode.(*transactions).startSession("test-shard")
	for _, step := range []struct{ transaction, warnings int }{{1, 0}, {2, 0}, {2, 1}, {2, 1}, {3, 1}, {3, 2}} {
		startMillis.Store(int64(step.transaction))
		p.mode.warnIfBlocked(t.Context())
		if n := strings.Count(log.String(), "partitions=orders-2"); n != step.warnings {
			t.Fatalf("%d warnings at %+v\n%s", n, step, log)
		}
	}

	if _, last := p.Refusals(); !strings.Contains(last.Text, "orders-2") {
		t.Errorf("the last failure is %+v, want it to name the partition", last)
	}
}

func TestConcurrentTransactionsResponseIsNotAFailure(t *testing.T) {
	log := &logBuffer{}
	r := newFailureStats(slog.New(slog.NewTextHandler(log, nil)))
	r.parseDebugLog("produced", []any{"to", "orders[0{retrying@-1,1(CONCURRENT_TRANSACTIONS: z)}]"})
	if len(r.mu.counts) > 0 || log.String() != "" {
		t.Errorf("counted %v and logged %q", r.mu.counts, log)
	}
}
