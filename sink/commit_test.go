package sink

import (
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/kversion"
)

// A broker forgets a producer once retention has deleted its records. A client that then obtains a new producer epoch
// aborts the records that other brokers have accepted, so it must not commit the rest of the transaction.
func TestForgottenProducerCommitsAllOrNothing(t *testing.T) {
	const busy, quiet = "busy", "quiet"
	k := startFake(t, kfake.NumBrokers(2), kfake.SeedTopics(1, busy, quiet))
	k.create(t, CheckpointTopic, 1, map[string]string{"cleanup.policy": "compact"})

	for topic, node := range map[string]int32{busy: 0, CheckpointTopic: 0, quiet: 1} {
		if err := k.fake.MoveTopicPartition(topic, 0, node); err != nil {
			t.Fatal(err)
		}
	}

	r := startExactlyOnce(t, k, func(c *Config) { c.TransactionInterval = time.Second }) // SendNow commits both events together
	r.resume(t, "shard")
	publish := func(first uint64) error {
		to := &saver{acks: newAcks()}
		r.produceFor(t, to, first, busy)
		r.produceFor(t, to, first+1, quiet)
		r.SendNow()
		to.wait(t, 2)
		return to.result(first + 1)
	}
	if err := publish(1); err != nil {
		t.Fatal(err)
	}

	k.fake.ControlKey(kmsg.Produce.Int16(), func(request kmsg.Request) (kmsg.Response, error, bool) {
		if k.fake.CurrentNode() != 1 {
			return nil, nil, false
		}

		k.fake.SleepControl(func() { // until the other broker has accepted the event and the checkpoint
			for deadline := time.Now().Add(waitTimeout); r.mode.(*transactions).inFlight.Load() > 1 && time.Now().Before(deadline); {
				time.Sleep(time.Millisecond)
			}
		})

		topic := request.(*kmsg.ProduceRequest).Topics[0]
		partition := kmsg.NewProduceResponseTopicPartition()
		partition.ErrorCode = kerr.UnknownProducerID.Code
		partition.LogStartOffset = 2
		response := request.ResponseKind().(*kmsg.ProduceResponse)
		response.Topics = []kmsg.ProduceResponseTopic{{Topic: topic.Topic, TopicID: topic.TopicID, Partitions: []kmsg.ProduceResponseTopicPartition{partition}}}
		return response, nil, true
	})
	if err := publish(3); err == nil || Classify(err) != Session {
		t.Fatalf("the transaction ended with %v, and the busy topic has %v", err, k.committed(t, busy))
	}
	if s := r.resume(t, "shard"); s.Position.XID != 2 {
		t.Fatalf("the checkpoint follows event %d, want 2", s.Position.XID)
	}
	if err := publish(3); err != nil {
		t.Fatal(err)
	}
	if got := slices.Concat(k.committed(t, busy), k.committed(t, quiet)); fmt.Sprint(got) != "[1 3 2 4]" {
		t.Errorf("the topics have %v, want [1 3 2 4]", got)
	}
}

// When the commit begins, kgo still lacks the topic's metadata. It must not linger once that has arrived.
func TestCommitDoesNotWaitForLinger(t *testing.T) {
	const linger = time.Second
	for name, versions := range map[string]*kversion.Versions{"Kafka 3": kversion.V3_9_0(), "Kafka 4": kversion.Stable()} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				k, dialer := startVirtualFake(t, kfake.SeedTopics(1, "events"), kfake.MaxVersions(versions))
				r := start(t, k, func(c *Config) { c.Transactional, c.Linger = true, linger }, dialer)
				r.resume(t, "shard")
				k.fake.ControlKey(kmsg.Metadata.Int16(), func(kmsg.Request) (kmsg.Response, error, bool) {
					k.fake.SleepControl(func() { time.Sleep(time.Millisecond) })
					return nil, nil, false
				})

				began := time.Now()
				to := &saver{acks: newAcks()}
				r.produceFor(t, to, 1, "events")
				r.SendNow()
				if failed := to.wait(t, 1); len(failed) > 0 {
					t.Fatal(failed)
				}
				if took := time.Since(began); took >= linger {
					t.Errorf("the transaction took %v", took)
				}
			})
		})
	}
}

// A commit that Kafka never confirms fails in time. The next session learns from the checkpoint whether it took effect.
func TestUnconfirmedCommitTimesOut(t *testing.T) {
	for fault, want := range map[string]uint32{"refused": 0, "unanswered": 0, "applied": 1} {
		t.Run(fault, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				k, dialer := startVirtualFake(t)
				r := start(t, k, func(c *Config) { c.Transactional = true }, dialer)
				r.resume(t, "shard")
				var forwarding atomic.Bool
				k.fake.ControlKey(kmsg.EndTxn.Int16(), func(request kmsg.Request) (kmsg.Response, error, bool) {
					k.fake.KeepControl()
					switch {
					case forwarding.Load():
						return nil, nil, false
					case fault == "unanswered":
						return nil, nil, true
					case fault == "applied": // another connection delivers the request, so that the producer gets no confirmation
						k.fake.SleepControl(func() {
							forwarding.Store(true)
							defer forwarding.Store(false)
							_, _ = k.client.Request(t.Context(), request) // the checkpoint shows the result
						})
					}

					response := request.ResponseKind().(*kmsg.EndTxnResponse)
					response.ErrorCode = kerr.CoordinatorNotAvailable.Code
					return response, nil, true
				})

				to := &saver{acks: newAcks()}
				r.produceFor(t, to, 1, "events")
				r.SendNow()
				began := time.Now()
				to.wait(t, 1)
				if err := to.result(1); err == nil || Classify(err) != Session || !strings.Contains(err.Error(), "did not confirm it within 30s") {
					t.Errorf("the commit ended with %v", err)
				}
				if took := time.Since(began); took > commitTimeout+2*abortTimeout {
					t.Errorf("the commit ended after %v", took)
				}

				forwarding.Store(true)
				if s := r.resume(t, "shard"); s.Position.XID != want {
					t.Errorf("the checkpoint follows event %d, want %d", s.Position.XID, want)
				}

				r.produceFor(t, to, 2, "events")
				r.SendNow()
				to.wait(t, 2)
				if err := to.result(2); err != nil {
					t.Errorf("the next session cannot commit: %v", err)
				}
			})
		})
	}
}

// startVirtualFake starts a cluster that needs no socket, and returns the option with which clients reach it.
func startVirtualFake(t *testing.T, opts ...kfake.Opt) (*kafka, kgo.Opt) {
	network := new(kfake.VirtualNetwork)
	cluster, err := kfake.NewCluster(append([]kfake.Opt{kfake.Ports(9092), kfake.ListenFn(network.Listen)}, opts...)...)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(cluster.Close)

	dialer := kgo.Dialer(network.DialContext)
	client, err := kgo.NewClient(kgo.SeedBrokers(cluster.ListenAddrs()...), dialer)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(client.Close)
	return &kafka{brokers: cluster.ListenAddrs(), fake: cluster, admin: kadm.NewClient(client), client: client}, dialer
}
