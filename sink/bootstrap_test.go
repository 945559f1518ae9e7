package sink

import (
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"sync"
	"syscall"
	"testing"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/kversion"

	"walrelay/sink/clusterid"
	"walrelay/sink/kafkameta"
)

const (
	bootstrapAlias = "bootstrap.invalid:9092"
	stoppedBroker  = "" // the target of an address that refuses connections
)

// aliases is a dialer that redirects some addresses, as DNS does.
type aliases struct{ targets sync.Map }

func (a *aliases) dial(ctx context.Context, network, address string) (net.Conn, error) {
	if target, ok := a.targets.Load(address); ok {
		address = target.(string)
	}
	if address == stoppedBroker {
		return nil, &net.OpError{Op: "dial", Net: network, Err: syscall.ECONNREFUSED}
	}
	return new(net.Dialer).DialContext(ctx, network, address)
}

func startKafka3(t *testing.T, id string) *kafka {
	return startFake(t, kfake.ClusterID(id), kfake.NumBrokers(2), kfake.SeedTopics(1, "events"), kfake.MaxVersions(kversion.V3_9_0()))
}

// startThroughAlias starts a stream whose only bootstrap address is bootstrapAlias.
func startThroughAlias(t *testing.T) (*eventStream, *aliases) {
	k := startKafka3(t, "blue")
	dns := new(aliases)
	dns.targets.Store(bootstrapAlias, k.brokers[0])
	return startEventStreamOn(t, k, func(c *Config) { c.Brokers = []string{bootstrapAlias} }, kgo.Dialer(dns.dial)), dns
}

// failRenewal commits one event, after which the producer cannot take a new epoch.
func (s *eventStream) failRenewal() {
	s.k.fake.Fault(kfake.Fault{Keys: []kmsg.Key{kmsg.InitProducerID}, Err: kerr.UnknownServerError, Count: 1})
	s.dropCommit()
	if err := s.publish(); err != nil || s.publish() == nil {
		s.t.Fatalf("the resent commit ended with %v; want it to count, and the next one to fail", err)
	}
}

// expectOnlyAliasAsSeed moves the alias to a new cluster, to which all bootstrap addresses of the client must then lead.
func expectOnlyAliasAsSeed(t *testing.T, s *eventStream, dns *aliases) {
	t.Helper()
	dns.targets.Store(bootstrapAlias, startKafka3(t, "green").brokers[0])
	for _, seed := range s.client.Load().SeedBrokers() {
		if resp, err := kafkameta.Request().RequestWith(t.Context(), seed); err != nil || clusterid.Of(resp) != "green" {
			t.Errorf("a bootstrap address leads to cluster %q, with error %v", clusterid.Of(resp), err)
		}
	}
}

func TestRenewalWithoutBootstrapBroker(t *testing.T) {
	t.Parallel()
	for name, target := range map[string]string{"refusing": stoppedBroker, "silent": silentAddress(t)} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s, dns := startThroughAlias(t)
			dns.targets.Store(bootstrapAlias, target)
			s.dropCommit()
			if err := errors.Join(s.publish(), s.publish()); err != nil {
				t.Fatal(err)
			}
			if got := fmt.Sprint(s.k.committed(t, "events")); got != "[1 2 3]" {
				t.Errorf("the topic has %s", got)
			}
			if target == stoppedBroker { // a silent one could still hold a connection
				expectOnlyAliasAsSeed(t, s, dns)
			}
		})
	}
}

func TestSessionAfterFailedRenewalWithoutBootstrapBroker(t *testing.T) {
	t.Parallel()
	s, dns := startThroughAlias(t)
	dns.targets.Store(bootstrapAlias, stoppedBroker)
	s.failRenewal()
	if saved := s.resume(t, "shard"); saved.Position.XID != 2 {
		t.Errorf("the checkpoint follows event %d, want 2", saved.Position.XID)
	}
	expectOnlyAliasAsSeed(t, s, dns)
}

// The former cluster still runs, and the producer knows its brokers.
func TestSessionAfterFailedRenewalFollowsDNS(t *testing.T) {
	t.Parallel()
	s, dns := startThroughAlias(t)
	s.failRenewal()
	green := startKafka3(t, "green")
	green.create(t, CheckpointTopic, 1, map[string]string{"cleanup.policy": "compact"})
	dns.targets.Store(bootstrapAlias, green.brokers[0])

	if saved := s.resume(t, "shard"); saved.Position.XID != 0 {
		t.Errorf("the checkpoint of the former cluster was read: %+v", saved)
	}
	if err := s.publish(); err != nil {
		t.Fatal(err)
	}
	if got := fmt.Sprint(green.committed(t, "events")); got != "[4]" {
		t.Errorf("the new cluster has %s", got)
	}
}

// The bootstrap broker is down, and the names of the others now belong to another cluster.
func TestKnownAddressOfAnotherClusterIsIgnored(t *testing.T) {
	t.Parallel()
	s, dns := startThroughAlias(t)
	s.failRenewal()
	green := startKafka3(t, "green")
	dns.targets.Store(bootstrapAlias, stoppedBroker)
	for i, address := range s.k.brokers {
		dns.targets.Store(address, green.brokers[i])
	}

	ctx, cancel := context.WithTimeout(t.Context(), configuredWait)
	defer cancel()
	green.fake.ControlKey(kmsg.FindCoordinator.Int16(), func(kmsg.Request) (kmsg.Response, error, bool) {
		t.Error("the producer has begun a session in the other cluster")
		return nil, nil, false
	})
	if _, err := s.Resume(ctx, "shard"); err == nil {
		t.Error("the session has started")
	}
}

// A single address could be that of a former coordinator, which still responds but can grant no epoch.
func TestNewClientKeepsAllSeedsThatRespond(t *testing.T) {
	t.Parallel()
	s, dns := startThroughAlias(t)
	known := &knownCluster{id: "blue", addresses: s.k.brokers}
	if seeds := s.chooseSeeds(t.Context(), known); seeds != nil {
		t.Errorf("got %v instead of the configured addresses, which respond", seeds)
	}

	dns.targets.Store(bootstrapAlias, stoppedBroker)
	for range 20 { // on a busy machine, a response can miss responderGrace
		if slices.Equal(s.chooseSeeds(t.Context(), known), s.k.brokers) {
			return
		}
	}
	t.Error("a known broker that responds is always omitted")
}
