package sink

import (
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/kversion"

	"walrelay/internal/timing"
	"walrelay/router"
)

// hintedStream records the AddPartitionsToTxn requests of an eventStream, after its first transaction.
type hintedStream struct {
	*eventStream
	dialTime atomic.Int64 // a time.Duration
	mu       sync.Mutex
	added    []string
}

// startHintedStream puts the checkpoints on broker 0, and the replicated topic "events" on broker 1.
func startHintedStream(t *testing.T, versions *kversion.Versions) *hintedStream {
	k, _ := startVirtualFake(t, kfake.Ports(9092, 9093), kfake.MaxVersions(versions))
	k.create(t, CheckpointTopic, 1, map[string]string{"cleanup.policy": "compact"})
	if _, err := k.admin.CreateTopic(t.Context(), 1, 2, nil, "events"); err != nil {
		t.Fatal(err)
	}
	if err := errors.Join(k.fake.MoveTopicPartition(CheckpointTopic, 0, 0), k.fake.MoveTopicPartition("events", 0, 1)); err != nil {
		t.Fatal(err)
	}

	s := &hintedStream{eventStream: &eventStream{k: k, to: &saver{acks: newAcks()}}}
	s.running = start(t, k, func(c *Config) { c.Transactional = true }, kgo.Dialer(s.dial))
	s.resume(t, "shard")
	s.mustPublish()
	k.fake.ControlKey(kmsg.AddPartitionsToTxn.Int16(), s.record)
	return s
}

func (s *hintedStream) dial(ctx context.Context, network, address string) (net.Conn, error) {
	if err := timing.Sleep(ctx, time.Duration(s.dialTime.Load())); err != nil {
		return nil, &net.OpError{Op: "dial", Net: network, Err: err}
	}
	dial := s.k.client.OptValue(kgo.Dialer).(func(context.Context, string, string) (net.Conn, error))
	return dial(ctx, network, address)
}

func (s *hintedStream) record(request kmsg.Request) (kmsg.Response, error, bool) {
	var partitions []string
	for _, topic := range request.(*kmsg.AddPartitionsToTxnRequest).Topics {
		partitions = append(partitions, fmt.Sprint(topic.Topic, topic.Partitions))
	}
	slices.Sort(partitions)

	s.mu.Lock()
	defer s.mu.Unlock()
	s.added = append(s.added, strings.Join(partitions, " "))
	return nil, nil, false
}

// takeAdded returns the requests since the last call.
func (s *hintedStream) takeAdded() []string {
	s.mu.Lock()
	defer s.mu.Unlock()
	added := s.added
	s.added = nil
	return added
}

func (s *hintedStream) mustPublish() {
	s.t.Helper()
	if err := s.publish(); err != nil {
		s.t.Fatal(err)
	}
}

func (s *hintedStream) mustPublishRecord(r router.Record) {
	s.t.Helper()
	s.last++
	if err := s.offer(s.to, s.last, r); err != nil {
		s.t.Fatal(err)
	}

	s.SendNow()
	if failed := s.to.wait(s.t, int(s.last)); len(failed) > 0 {
		s.t.Fatal(failed)
	}
}

const bothPartitions = "events[0] walrelay.checkpoints[0]"

func TestHintIsSentOnlyWhereItHelps(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := startHintedStream(t, kversion.Stable())
		s.k.create(t, "unreplicated", 1, nil)
		for _, topic := range []string{"local", "new"} {
			if _, err := s.k.admin.CreateTopic(t.Context(), 1, 2, nil, topic); err != nil {
				t.Fatal(err)
			}
		}
		fake := s.k.fake
		err := errors.Join(fake.MoveTopicPartition("unreplicated", 0, 1), fake.MoveTopicPartition("local", 0, 0), fake.MoveTopicPartition("new", 0, 1))
		if err != nil {
			t.Fatal(err)
		}

		key := []byte("k")
		s.mustPublishRecord(router.Record{Topic: "unreplicated", Key: key})
		s.mustPublishRecord(router.Record{Topic: "local", Key: key})
		s.takeAdded()

		for _, c := range []struct {
			name   string
			record router.Record
			want   []string
		}{
			{"a key", router.Record{Topic: "events", Key: key}, []string{bothPartitions}},
			{"an explicit partition", router.Record{Topic: "events", Placed: true}, []string{bothPartitions}},
			{"no key", router.Record{Topic: "events"}, nil},
			{"a large event", router.Record{Topic: "events", Key: key, Value: make([]byte, hintBytes)}, nil},
			{"a large predecessor, as in a catch-up", router.Record{Topic: "events", Key: key}, nil},
			{"one leader", router.Record{Topic: "local", Key: key}, nil},
			{"one replica", router.Record{Topic: "unreplicated", Key: key}, nil},
			{"an unknown leader", router.Record{Topic: "new", Key: key}, nil},
		} {
			time.Sleep(markerDelay)
			s.mustPublishRecord(c.record)
			if got := s.takeAdded(); !slices.Equal(got, c.want) {
				t.Errorf("with %s, the hints are %q, want %q", c.name, got, c.want)
			}
		}

		s.resume(t, "shard")
		s.mustPublish()
		if got := s.takeAdded(); got != nil {
			t.Errorf("a session's first transaction has the hints %q", got)
		}
	})
}

// In virtual time, only the relay's own pauses take any time.
func TestTransactionAsksInsteadOfPausing(t *testing.T) {
	keyless := router.Record{Topic: "events"} // the hint has only the checkpoint's partition
	for name, c := range map[string]struct {
		versions *kversion.Versions
		record   router.Record
		answer   *kerr.Error
		times    int
		want     time.Duration
	}{
		"an idle coordinator": {kversion.Stable(), keyless, nil, 0, 0},
		"a briefly busy one":  {kversion.Stable(), keyless, kerr.ConcurrentTransactions, quickHints, 0},
		"a busy one":          {kversion.Stable(), keyless, kerr.ConcurrentTransactions, quickHints + 5, 5 * concurrentBackoff},
		"a failed hint":       {kversion.Stable(), keyless, kerr.UnknownTopicOrPartition, 1, markerDelay},
		"a large event":       {kversion.Stable(), router.Record{Topic: "events", Value: make([]byte, hintBytes)}, nil, 0, markerDelay},
		"the older protocol":  {kversion.V3_9_0(), keyless, nil, 0, markerDelay},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s := startHintedStream(t, c.versions)
				s.failHints(c.answer, c.times)

				began := time.Now()
				s.mustPublishRecord(c.record)
				if took := time.Since(began); took != c.want {
					t.Errorf("the transaction took %v, want %v", took, c.want)
				}
			})
		})
	}
}

func TestSingleLeaderGetsHintOnlyIfThatIsQuickerThanPausing(t *testing.T) {
	const ms = time.Millisecond
	for _, c := range []struct {
		commit, pause time.Duration
		want          int
	}{
		{commit: 1 * ms, pause: 2 * ms, want: 1},
		{commit: 1 * ms, pause: 3 * ms},
		{commit: 6 * ms},
	} {
		synctest.Test(t, func(t *testing.T) {
			s := startHintedStream(t, kversion.Stable())
			s.delay(kmsg.EndTxn, c.commit)
			s.mustPublish()
			s.takeAdded()

			time.Sleep(c.pause)
			s.mustPublishRecord(router.Record{Topic: "events"})
			if got := s.takeAdded(); len(got) != c.want {
				t.Errorf("%+v: the hints are %q", c, got)
			}
		})
	}
}

// The source is in the middle of a database transaction when the hint is sent, and then requests a commit.
func TestCommitRequestedDuringHintIncludesAllEvents(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := startHintedStream(t, kversion.Stable())
		s.delay(kmsg.AddPartitionsToTxn, 10*time.Millisecond)
		s.produceFor(t, s.to, 2, "events")
		time.Sleep(5 * time.Millisecond)

		s.last = 2
		s.mustPublishRecord(router.Record{Topic: "events"})
		if n := s.metric(t, "walrelay_sink_transactions_total"); n != 2 {
			t.Errorf("%v transactions have ended, want 2", n)
		}
	})
}

func (s *hintedStream) delay(key kmsg.Key, by time.Duration) {
	s.k.fake.ControlKey(key.Int16(), func(kmsg.Request) (kmsg.Response, error, bool) {
		s.k.fake.SleepControl(func() { time.Sleep(by) })
		return nil, nil, false
	})
}

// Events arrive while the coordinator adds the partitions. They join in order, up to the first for another partition.
func TestEventsOfHintedPartitionsJoin(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := startHintedStream(t, kversion.Stable())
		if _, err := s.k.admin.CreateTopic(t.Context(), 1, 2, nil, "other"); err != nil {
			t.Fatal(err)
		}
		s.mustPublishRecord(router.Record{Topic: "other"})

		s.delay(kmsg.AddPartitionsToTxn, 10*time.Millisecond)
		s.produceFor(t, s.to, 3, "events")
		s.SendNow()
		time.Sleep(5 * time.Millisecond)

		s.produceFor(t, s.to, 4, "events")
		s.produceFor(t, s.to, 5, "other")
		s.produceFor(t, s.to, 6, "events")
		s.SendNow()
		time.Sleep(10 * time.Millisecond)
		if n := s.Outstanding(); n != 2 {
			t.Errorf("%d events have missed the transaction, want 2", n)
		}

		if failed := s.to.wait(t, 6); len(failed) > 0 {
			t.Fatal(failed)
		}
		if saved := s.resume(t, "shard"); saved.Position.XID != 6 {
			t.Errorf("the checkpoint follows event %d, want 6", saved.Position.XID)
		}
	})
}

func TestHintNeedsNearbyBroker(t *testing.T) {
	var h hints
	h.OnBrokerE2E(kgo.BrokerMetadata{}, 0, kgo.BrokerE2E{TimeToRead: 70 * time.Millisecond})
	h.OnBrokerE2E(kgo.BrokerMetadata{}, 0, kgo.BrokerE2E{ReadErr: errors.New("connection reset")})
	if h.nearby.Load() {
		t.Error("a slow answer or a quick failure counts as nearby")
	}

	h.OnBrokerE2E(kgo.BrokerMetadata{}, 0, kgo.BrokerE2E{TimeToRead: time.Millisecond})
	if !h.nearby.Load() {
		t.Error("a quick answer does not count as nearby")
	}
}

// Here kgo adds the partitions itself, with one request for each leader.
func TestNoHintWithOlderProtocol(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := startHintedStream(t, kversion.V3_9_0())
		s.mustPublish()
		if got := s.takeAdded(); len(got) != 2 || slices.Contains(got, bothPartitions) {
			t.Errorf("the requests are %q", got)
		}
	})
}

// Each case lists how many hints its transactions send, each of which follows one of the pauses.
func TestFailedHintFailsNoRecord(t *testing.T) {
	for name, c := range map[string]struct {
		answer *kerr.Error // nil if the broker ignores the request
		times  int
		want   string
	}{
		"briefly busy":     {kerr.ConcurrentTransactions, 2, "[3 1 1 1 1 1]"},
		"one failure":      {kerr.UnknownTopicOrPartition, 1, "[1 0 1 1 1 1]"},
		"lasting failures": {kerr.UnknownTopicOrPartition, 99, "[1 0 1 1 0 1]"},
		"no answer":        {nil, 99, "[1 0 1 1 0 1]"},
		"a refusal":        {kerr.UnsupportedVersion, 1, "[1 0 0 0 0 0]"},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s := startHintedStream(t, kversion.Stable())
				s.failHints(c.answer, c.times)

				var hints []int
				for _, pause := range []time.Duration{0, 0, hintPause, hintPause, hintPause, hintLongPause} {
					time.Sleep(pause)
					s.mustPublish()
					hints = append(hints, len(s.takeAdded()))
				}

				if got := fmt.Sprint(hints); got != c.want {
					t.Errorf("the transactions sent %s hints, want %s", got, c.want)
				}
				if saved := s.resume(t, "shard"); saved.Position.XID != 7 {
					t.Errorf("the checkpoint follows event %d, want 7", saved.Position.XID)
				}
			})
		})
	}
}

// failHints answers the next hints with an error, or not at all.
func (s *hintedStream) failHints(answer *kerr.Error, times int) {
	if answer != nil {
		s.k.fake.Fault(kfake.Fault{Keys: []kmsg.Key{kmsg.AddPartitionsToTxn}, Err: answer, Count: times})
		return
	}
	for range times {
		s.k.fake.ControlKey(kmsg.AddPartitionsToTxn.Int16(), func(kmsg.Request) (kmsg.Response, error, bool) { return nil, nil, true })
	}
}

// The records wait for a busy coordinator's answer, but only for hintWait.
func TestRecordsWaitForHint(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := startHintedStream(t, kversion.Stable())
		s.failHints(kerr.ConcurrentTransactions, -1)

		began := time.Now()
		s.mustPublish()
		if took := time.Since(began); took < hintWait || took > hintWait+10*time.Millisecond {
			t.Errorf("the transaction took %v", took)
		}

		s.takeAdded()
		time.Sleep(hintWait)
		if got := s.takeAdded(); got != nil {
			t.Errorf("%d hints follow the commit", len(got))
		}
	})
}

// After a quiet period, the hint must open a connection, which can take longer than it waits.
func TestSlowDialForHintIsNoOutage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := startHintedStream(t, kversion.Stable())
		s.dialTime.Store(int64(2 * hintWait))
		for range 3 {
			time.Sleep(13 * time.Minute)
			s.mustPublish()
		}

		if n := s.log.count("kafka unreachable"); n != 0 {
			t.Errorf("%d outages were logged", n)
		}
	})
}

// An event that arrives while the coordinator is busy joins the transaction, unless the session has failed meanwhile.
func TestEventsJoinDuringHint(t *testing.T) {
	for name, failure := range map[string]error{"healthy": nil, "changed topic": errTopicChanged} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s := startHintedStream(t, kversion.Stable())
				txs := s.mode.(*transactions)
				s.failHints(kerr.ConcurrentTransactions, 10)
				s.produceFor(t, s.to, 2, "events")
				time.Sleep(3*concurrentBackoff + concurrentBackoff/2) // between two tries

				if failure != nil {
					txs.fail(failure)
				}
				s.produceFor(t, s.to, 3, "events")
				s.SendNow()
				s.to.wait(t, 3)
				if !errors.Is(s.to.result(2), failure) || !errors.Is(s.to.result(3), failure) {
					t.Errorf("the events ended with %v and %v", s.to.result(2), s.to.result(3))
				}
				if n := s.metric(t, "walrelay_sink_transactions_total"); n != 2 {
					t.Errorf("%v transactions have ended, want 2", n)
				}
			})
		})
	}
}

// The hint arrives after its transaction has committed.
func TestLateHintOpensNoTransaction(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := startHintedStream(t, kversion.Stable())
		held := make(chan kmsg.Request, 1)
		s.k.fake.ControlKey(kmsg.AddPartitionsToTxn.Int16(), func(request kmsg.Request) (kmsg.Response, error, bool) {
			held <- request
			return nil, nil, true
		})
		s.mustPublish()

		if err := sendHint(t.Context(), s.k.client, (<-held).(*kmsg.AddPartitionsToTxnRequest)); !isFenced(err) {
			t.Errorf("the late hint ended with %v", err)
		}

		s.mustPublish()
		if saved := s.resume(t, "shard"); saved.Position.XID != 3 {
			t.Errorf("the checkpoint follows event %d, want 3", saved.Position.XID)
		}
	})
}
