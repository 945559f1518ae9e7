package sink

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"net"
	"os"
	"regexp"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/kversion"
)

const epochRenewed = "kafka producer epoch renewed after a resent commit"

// eventStream publishes numbered events to one topic, each in a transaction of its own.
type eventStream struct {
	*running
	k    *kafka
	to   *saver
	last uint64
}

// startEventStream puts the events on broker 1, and the checkpoints on broker 0.
func startEventStream(t *testing.T, versions *kversion.Versions) *eventStream {
	return startEventStreamOn(t, startFake(t, kfake.NumBrokers(2), kfake.SeedTopics(1, "events"), kfake.MaxVersions(versions)), nil)
}

func startEventStreamOn(t *testing.T, k *kafka, change func(*Config), opts ...kgo.Opt) *eventStream {
	k.create(t, CheckpointTopic, 1, map[string]string{"cleanup.policy": "compact"})
	if err := errors.Join(k.fake.MoveTopicPartition(CheckpointTopic, 0, 0), k.fake.MoveTopicPartition("events", 0, 1)); err != nil {
		t.Fatal(err)
	}

	s := &eventStream{running: startExactlyOnce(t, k, change, opts...), k: k, to: &saver{acks: newAcks()}}
	s.resume(t, "shard")
	if err := s.publish(); err != nil {
		t.Fatal(err)
	}
	return s
}

func (s *eventStream) publish() error {
	s.last++
	s.produceFor(s.t, s.to, s.last, "events")
	s.SendNow()
	s.to.wait(s.t, int(s.last))
	return s.to.result(s.last)
}

// dropCommit closes the connection of the next commit, and keeps the request.
func (s *eventStream) dropCommit() <-chan kmsg.Request {
	dropped := make(chan kmsg.Request, 1)
	s.k.fake.ControlKey(kmsg.EndTxn.Int16(), func(request kmsg.Request) (kmsg.Response, error, bool) {
		dropped <- request
		return nil, errors.New("connection reset"), true
	})
	return dropped
}

// A copy of a commit arrives when the next transaction has its checkpoint, but not its event.
func TestLateCommitEndsNoOtherTransaction(t *testing.T) {
	for name, c := range map[string]struct {
		versions *kversion.Versions
		renewals int
	}{
		"Kafka 3": {kversion.V3_9_0(), 1},
		"Kafka 4": {kversion.Stable(), 0},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := startEventStream(t, c.versions)
			dropped := s.dropCommit()
			if err := s.publish(); err != nil {
				t.Fatalf("the resent commit does not count: %v", err)
			}

			var delivered atomic.Bool
			s.k.fake.ControlKey(kmsg.Produce.Int16(), func(kmsg.Request) (kmsg.Response, error, bool) {
				if s.k.fake.CurrentNode() == 1 && delivered.CompareAndSwap(false, true) {
					s.k.fake.SleepControl(func() {
						s.awaitOpenCheckpoint()
						_, _ = s.k.client.Request(t.Context(), <-dropped) // the topics show the result
					})
				}
				return nil, nil, false
			})

			err := s.publish()
			if got := fmt.Sprint(s.k.committed(t, "events")); err != nil || got != "[1 2 3]" {
				t.Errorf("the next transaction ended with %v, and the topic has %s", err, got)
			}
			if saved := s.resume(t, "shard"); saved.Position.XID != 3 {
				t.Errorf("the checkpoint follows event %d, want 3", saved.Position.XID)
			}
			if n := s.log.count(epochRenewed); n != c.renewals {
				t.Errorf("the epoch was renewed %d times, want %d", n, c.renewals)
			}
		})
	}
}

func (s *eventStream) awaitOpenCheckpoint() {
	for deadline := time.Now().Add(waitTimeout); time.Now().Before(deadline); time.Sleep(time.Millisecond) {
		if p := s.k.fake.PartitionInfo(CheckpointTopic, checkpointPartition); p.LastStableOffset < p.HighWatermark {
			return
		}
	}
}

// A coordinator that has moved costs one new epoch, and fails no record.
func TestCommitAfterCoordinatorMove(t *testing.T) {
	t.Parallel()
	s := startEventStream(t, kversion.V3_9_0())
	s.k.fake.Fault(kfake.Fault{Keys: []kmsg.Key{kmsg.EndTxn}, Err: kerr.NotCoordinator, Count: 2})
	if err := errors.Join(s.publish(), s.publish(), s.publish()); err != nil {
		t.Error(err)
	}
	if n := s.log.count(epochRenewed); n != 1 {
		t.Errorf("the epoch was renewed %d times, want once", n)
	}
}

// breakingConn breaks after it has sent a commit, as long as breaks is positive.
type breakingConn struct {
	net.Conn
	breaks *atomic.Int32
}

func (c breakingConn) Write(request []byte) (int, error) {
	n, err := c.Conn.Write(request)
	if kmsg.Key(binary.BigEndian.Uint16(request[4:])) == kmsg.EndTxn && c.breaks.Add(-1) >= 0 {
		c.Close()
	}
	return n, err
}

// A real broker raises the epoch as the renewal expects, so a broken connection fails no record.
func TestCommitOnBrokenConnection(t *testing.T) {
	t.Parallel()
	k := anyKafka(t)
	var breaks atomic.Int32
	dialer := kgo.Dialer(func(ctx context.Context, network, address string) (net.Conn, error) {
		conn, err := new(net.Dialer).DialContext(ctx, network, address)
		if err != nil {
			return nil, err
		}
		return breakingConn{Conn: conn, breaks: &breaks}, nil
	})

	topic := name(t, "events")
	r := start(t, k, func(c *Config) { c.Transactional = true }, dialer)
	r.resume(t, name(t, "shard"))
	to := &saver{acks: newAcks()}
	for token := uint64(1); token <= 3; token++ {
		breaks.Store(1)
		r.produceFor(t, to, token, topic)
		r.SendNow()
		if failed := to.wait(t, int(token)); len(failed) > 0 {
			t.Fatal(failed)
		}
	}

	if got := fmt.Sprint(k.committed(t, topic)); got != "[1 2 3]" {
		t.Errorf("the topic has %s", got)
	}
	olderProtocol := k.fake == nil && regexp.MustCompile(`Kafka [23]\.`).MatchString(os.Getenv("HARNESS_KAFKA"))
	if n := r.log.count(epochRenewed); olderProtocol && n != 3 {
		t.Errorf("the epoch was renewed %d times, want 3", n)
	}
}

// A former coordinator takes a commit for a duplicate of the previous one, and confirms it.
func TestFalselyConfirmedCommitDoesNotCount(t *testing.T) {
	t.Parallel()
	s := startEventStream(t, kversion.V3_9_0())
	s.dropCommit()
	s.k.fake.ControlKey(kmsg.EndTxn.Int16(), func(request kmsg.Request) (kmsg.Response, error, bool) {
		return request.ResponseKind(), nil, true
	})

	if err := s.publish(); err == nil || Classify(err) != Session {
		t.Errorf("the transaction ended with %v, and the topic has %v", err, s.k.committed(t, "events"))
	}
	if saved := s.resume(t, "shard"); saved.Position.XID != 1 {
		t.Errorf("the checkpoint follows event %d, want 1", saved.Position.XID)
	}
}

// A new epoch must not let a former leader continue after its successor has resumed.
func TestRenewalYieldsToSuccessor(t *testing.T) {
	t.Parallel()
	s := startEventStream(t, kversion.V3_9_0())
	successor := startExactlyOnce(t, s.k, nil)
	s.dropCommit()

	var resumed atomic.Bool
	s.k.fake.ControlKey(kmsg.InitProducerID.Int16(), func(kmsg.Request) (kmsg.Response, error, bool) {
		if resumed.CompareAndSwap(false, true) {
			s.k.fake.SleepControl(func() {
				if _, err := successor.Resume(t.Context(), "shard"); err != nil {
					t.Error(err)
				}
			})
		}
		return nil, nil, false
	})

	if err := s.publish(); err != nil {
		t.Errorf("the resent commit does not count: %v", err)
	}
	if err := s.publish(); err == nil || !strings.Contains(err.Error(), "another relay may have taken over") {
		t.Errorf("the former leader's next transaction ended with %v", err)
	}
	if saved := successor.resume(t, "shard"); saved.Position.XID != 2 {
		t.Errorf("the checkpoint follows event %d, want 2", saved.Position.XID)
	}
}

// Without a new epoch, no transaction follows. The commit counts only if its own coordinator has confirmed it.
func TestFailedRenewal(t *testing.T) {
	for name, moved := range map[string]bool{"same coordinator": false, "another coordinator": true} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := startEventStream(t, kversion.V3_9_0())
			s.k.fake.Fault(kfake.Fault{Keys: []kmsg.Key{kmsg.InitProducerID}, Err: kerr.UnknownServerError, Count: 1})
			s.k.fake.ControlKey(kmsg.EndTxn.Int16(), func(kmsg.Request) (kmsg.Response, error, bool) {
				for moved && s.k.fake.CoordinatorFor("test-shard") == s.k.fake.CurrentNode() {
					s.k.fake.RehashCoordinators()
				}
				return nil, errors.New("connection reset"), true
			})

			if err := s.publish(); (err != nil) != moved {
				t.Errorf("the resent commit ended with %v", err)
			}
			if err := s.publish(); err == nil || Classify(err) != Session {
				t.Errorf("the next transaction ended with %v", err)
			}
			if saved := s.resume(t, "shard"); saved.Position.XID != 2 {
				t.Errorf("the checkpoint follows event %d, want 2", saved.Position.XID)
			}
		})
	}
}

func TestCommitRoute(t *testing.T) {
	const add, end, produce = kmsg.AddPartitionsToTxn, kmsg.EndTxn, kmsg.Produce
	type write struct {
		key    kmsg.Key
		broker int32
	}

	var route commitRoute
	for name, c := range map[string]struct {
		writes []write
		direct bool
	}{
		"version 1":                      {[]write{{add, 0}, {produce, 1}, {end, 0}}, true},
		"version 2":                      {[]write{{produce, 0}, {end, 1}}, true},
		"a move before the addition":     {[]write{{add, 0}, {add, 1}, {end, 1}}, true},
		"two requests":                   {[]write{{add, 0}, {end, 0}, {end, 0}}, false},
		"one request to another broker":  {[]write{{add, 0}, {end, 1}}, false},
		"one request, to the first node": {[]write{{add, 1}, {end, 0}}, false},
	} {
		route.reset()
		for _, w := range c.writes {
			route.OnBrokerWrite(kgo.BrokerMetadata{NodeID: w.broker}, w.key.Int16(), 1, 0, 0, nil)
		}
		if route.direct() != c.direct {
			t.Errorf("%s: direct is %v", name, route.direct())
		}
	}
}
