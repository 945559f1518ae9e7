package sink

import (
	"net"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/sasl/plain"
	"github.com/twmb/franz-go/plugin/kprom"

	"walrelay/router"
	"walrelay/sink/auth"
	"walrelay/test/harness"
)

func TestBrokersOfTwoClustersAreRefused(t *testing.T) {
	t.Parallel()
	blue := startFake(t, kfake.ClusterID("blue"), kfake.SeedTopics(1, "t"))
	green := startFake(t, kfake.ClusterID("green"), kfake.SeedTopics(1, "t"))
	p := start(t, blue, func(c *Config) { c.Brokers = slices.Concat(blue.brokers, []string{silentAddress(t)}, green.brokers) })

	select {
	case err := <-p.done:
		p.done <- nil // for the cleanup
		for _, want := range []string{blue.brokers[0], `"blue"`, green.brokers[0], `"green"`, "one cluster in KAFKA_BROKERS"} {
			if err == nil || !strings.Contains(err.Error(), want) {
				t.Errorf("the error lacks %s: %v", want, err)
			}
		}
	case <-time.After(waitTimeout):
		t.Fatal("the producer keeps running")
	}
}

// silentAddress accepts connections, and never responds.
func silentAddress(t *testing.T) string {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = l.Close() })
	return l.Addr().String()
}

func TestBrokersOfOneClusterAreAccepted(t *testing.T) {
	t.Parallel()
	k := startFake(t, kfake.NumBrokers(3))
	stopped := startFake(t, kfake.ClusterID("former"))
	stopped.fake.Close()
	p := start(t, k, func(c *Config) { c.Brokers = slices.Concat(k.brokers, stopped.brokers) })
	p.send(0, "t", "k", "v")
	if failed := p.acks.wait(t, 1); len(failed) > 0 {
		t.Error(failed)
	}
}

// The comparison has to authenticate like the producer, or no record would ever be sent. A hook that registers metrics would
// panic if it saw a second client.
func TestSeedsAreComparedWithTheCallersCredentials(t *testing.T) {
	t.Parallel()
	k := startFake(t, kfake.NumBrokers(2), kfake.EnableSASL(), kfake.Superuser("PLAIN", "relay", "secret"))
	p := start(t, k, nil, kgo.SASL(plain.Auth{User: "relay", Pass: "secret"}.AsMechanism()), kgo.WithHooks(kprom.NewMetrics("caller")))
	p.send(0, "t", "k", "v")
	if failed := p.acks.wait(t, 1); len(failed) > 0 {
		t.Error(failed)
	}
}

// deliver sends records to a topic until one is acknowledged, as the relay's sessions do.
func (r *running) deliver(topic string) {
	r.t.Helper()
	for deadline := time.Now().Add(waitTimeout); time.Now().Before(deadline); {
		acks := newAcks()
		if err := r.offer(acks, 0, router.Record{Topic: topic, Key: []byte("k")}); err == nil && len(acks.wait(r.t, 1)) == 0 {
			return
		}
	}
	r.t.Fatalf("topic %s accepts no record", topic)
}

func (r *running) expectAuditAdvice(times int) {
	r.t.Helper()
	if n := strings.Count(r.log.String(), "run walrelay audit"); n != times {
		r.t.Errorf("an audit was advised %d times, want %d", n, times)
	}
}

func TestReplacedTopicWarning(t *testing.T) {
	t.Parallel()
	k := anyKafka(t)
	topic := name(t, "t")
	p := start(t, k, nil)
	p.deliver(topic)
	k.set(t, topic, "retention.ms", "86400000")
	p.refresh(topic)
	p.expectAuditAdvice(0)

	k.delete(t, topic)
	for deadline := time.Now().Add(waitTimeout); p.log.count("topic created") < 2 && time.Now().Before(deadline); {
		p.deliver(topic) // the broker deletes it asynchronously
	}
	p.refresh(topic)
	p.expectAuditAdvice(1)
}

func TestReplacedClusterWarning(t *testing.T) {
	t.Parallel()
	old := startFake(t, kfake.ClusterID("old"))
	p := start(t, old, nil)
	p.deliver("a")
	p.deliver("b")
	p.expectAuditAdvice(0)

	address, err := net.ResolveTCPAddr("tcp", old.brokers[0])
	if err != nil {
		t.Fatal(err)
	}
	old.fake.Close()
	startFake(t, kfake.ClusterID("new"), kfake.Ports(address.Port))
	p.deliver("a")
	p.deliver("b")
	p.log.await(t, "the kafka cluster was replaced: events that were published before may be gone")
	p.expectAuditAdvice(1)
}

// kgo would send every other lookup to a bootstrap address.
func TestHangingAddressIsLeftOutByEveryClient(t *testing.T) {
	t.Parallel()
	t.Run("plaintext", func(t *testing.T) {
		t.Parallel()
		checkHangingAddress(t, startFake(t), auth.TLSConfig{})
	})

	t.Run("TLS", func(t *testing.T) { // the client then hangs in its dialer, and not in a request
		t.Parallel()
		secure := auth.TLSConfig{Enabled: true}
		k := startFake(t, kfake.ListenFn(func(network, address string) (net.Listener, error) {
			listener, err := net.Listen(network, address)
			if err == nil {
				listener, secure.CAFile = withTLS(t, listener)
			}
			return listener, err
		}))
		checkHangingAddress(t, k, secure)
	})
}

func checkHangingAddress(t *testing.T, k *kafka, secure auth.TLSConfig) {
	hanging := func(c *Config) {
		c.Brokers = []string{silentAddress(t), k.brokers[0]}
		c.TLS = secure
	}

	p := start(t, k, hanging)
	transactional := startExactlyOnce(t, k, hanging)
	transactional.resume(t, "shard")
	transactional.resume(t, "shard")
	p.deliver("a")

	for _, r := range []*running{p, transactional} {
		harness.Eventually(t, "one bootstrap address", func() bool { return len(r.client.Load().SeedBrokers()) == 1 })
		harness.Eventually(t, "a response", r.connectivity.connected)
		if r.log.count("kafka unreachable") > 0 {
			t.Error("the log reports an outage")
		}
	}
}
