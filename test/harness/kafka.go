package harness

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"

	"walrelay/test/harness/kraft"
)

// Cluster is one Kafka broker for tests.
type Cluster struct {
	What   string // description, such as "Apache Kafka 4.4.0" or "kfake"
	Real   bool   // not kfake
	Proxy  *Proxy // nil without ViaProxy
	addr   string // host:port list, as KAFKA_BROKERS takes it
	direct string // the broker's own host:port, if there is a proxy
	broker broker // nil if another process started it
	owned  bool   // private to one test
}

// broker is a Kafka broker that can restart with the same data and port. Stop is graceful, Kill is
// a crash, and Close also removes the data. Each takes at most five minutes.
type broker interface {
	Start(ctx context.Context) error
	Stop() error
	Kill() error
	Close() error
}

// KafkaOption configures OwnKafka.
type KafkaOption func(*kafkaOptions)

type kafkaOptions struct {
	proxied bool
	more    []kraft.Option
}

// ViaProxy puts a Proxy in front of the broker. The broker advertises the proxy's address, so
// clients cannot bypass it.
func ViaProxy() KafkaOption { return func(c *kafkaOptions) { c.proxied = true } }

// Listener adds a broker listener. It requires Apache Kafka on a local JVM; otherwise the test is
// skipped and listed as not run.
func Listener(l kraft.Listener) KafkaOption {
	return func(c *kafkaOptions) { c.more = append(c.more, kraft.With(l)) }
}

// BrokerSetting adds a line to server.properties. It has the same requirement as Listener.
func BrokerSetting(name, value string) KafkaOption {
	return func(c *kafkaOptions) { c.more = append(c.more, kraft.Setting(name, value)) }
}

// OtherCluster gives the broker a cluster id of its own. It has the same requirement as Listener.
func OtherCluster() KafkaOption {
	return func(c *kafkaOptions) { c.more = append(c.more, kraft.OtherCluster()) }
}

// JavaProperty sets a JVM system property. It has the same requirement as Listener.
func JavaProperty(name, value string) KafkaOption {
	return func(c *kafkaOptions) { c.more = append(c.more, kraft.Property(name, value)) }
}

// Kafka returns the broker shared by this test binary. In order of preference, that is
// KAFKA_BROKERS, Apache Kafka on a JVM or in a container, or kfake. Falling back to kfake adds an
// entry to the NOT RUN list.
func Kafka(t testing.TB) *Cluster {
	t.Helper()
	ctx := setUp(t)
	if addr := os.Getenv(EnvBrokers); addr != "" {
		what := os.Getenv(EnvKafka)
		if what == "" {
			what = "the broker of " + EnvBrokers
		}
		return &Cluster{What: what, Real: what != whatFake, addr: addr}
	}

	shared.Lock()
	defer shared.Unlock()
	if shared.cluster == nil {
		cluster, why, err := StartKafka(ctx, mayFetch(), nil)
		if err != nil {
			t.Fatal(err)
		}
		if !cluster.Real {
			Note("tests with Apache Kafka", "ran with kfake: "+why)
		}
		shared.cluster = cluster
	}
	return shared.cluster
}

// OwnKafka is a broker for this test alone, which may stop and kill it.
func OwnKafka(t testing.TB, opts ...KafkaOption) *Cluster {
	t.Helper()
	ctx := setUp(t)
	var c kafkaOptions
	for _, o := range opts {
		o(&c)
	}

	var proxy *Proxy
	advertised := ""
	if c.proxied {
		proxy = NewProxy(t)
		advertised = proxy.Addr()
	}

	cluster, why, err := startKafka(ctx, mayFetch(), nil, advertised, c.more...)
	if err != nil {
		t.Fatal(err)
	}
	if _, local := cluster.broker.(*kraft.Broker); len(c.more) > 0 && !local {
		cluster.broker.Close()
		Skip(t, t.Name()+" with listeners of its own", why)
	}
	if !cluster.Real {
		if c.proxied {
			cluster.broker.Close()
			Skip(t, t.Name()+" with a proxy before Apache Kafka", why)
		}
		Note(t.Name()+" with Apache Kafka", "ran with kfake: "+why)
	}

	cluster.owned = true
	if proxy != nil {
		proxy.To(cluster.addr)
		cluster.Proxy = proxy
		cluster.direct = cluster.addr
		cluster.addr = advertised
	}
	t.Cleanup(func() {
		if t.Failed() && cluster.LogPath() != "" {
			t.Logf("log of %s kept: %s", cluster.What, KeepLog(cluster.LogPath(), t.Name()+"-kafka"))
		}
		if err := cluster.broker.Close(); err != nil {
			t.Error(err)
		}
	})
	return cluster
}

// StartKafka starts the most realistic broker available; why is the reason for any fallback. The
// caller must Close the cluster.
func StartKafka(ctx context.Context, fetch bool, progress func(string)) (cluster *Cluster, why string, err error) {
	return startKafka(ctx, fetch, progress, "")
}

func startKafka(ctx context.Context, fetch bool, progress func(string), advertised string, more ...kraft.Option) (*Cluster, string, error) {
	install, err := kraft.Find(ctx, localConfig(), fetch, progress)
	if err == nil {
		b, err := kraft.New(ctx, install, advertised, append(more, kraft.ShortLived())...)
		if err != nil {
			return nil, "", err
		}
		return &Cluster{What: "Apache Kafka " + kraft.Selected(), Real: true, addr: b.Direct(), broker: b}, "", nil
	}
	if !errors.Is(err, kraft.ErrUnavailable) {
		return nil, "", err
	}

	why := err.Error()
	engine, err := kraft.FindEngine(ctx, fetch)
	if err == nil {
		b, err := kraft.NewContainer(ctx, engine, advertised)
		if err == nil {
			return &Cluster{What: "Apache Kafka " + kraft.ImageVersion + " in a container", Real: true, addr: b.Direct(), broker: b}, why, nil
		}
		why += "; " + err.Error()
	} else {
		why += "; " + err.Error()
	}

	b, err := newFake()
	if err != nil {
		return nil, "", err
	}
	return &Cluster{What: whatFake, addr: b.addr(), broker: b}, why, nil
}

// Brokers is host:port, as KAFKA_BROKERS takes it.
func (c *Cluster) Brokers() string { return c.addr }

// Listener returns the advertised host:port of an additional listener.
func (c *Cluster) Listener(t testing.TB, name string) string {
	t.Helper()
	addr, _ := c.listener(t, name)
	return addr
}

// BoundAddr returns the host:port that an additional listener binds, for use as a proxy's target.
func (c *Cluster) BoundAddr(t testing.TB, name string) string {
	t.Helper()
	_, direct := c.listener(t, name)
	return direct
}

func (c *Cluster) listener(t testing.TB, name string) (addr, direct string) {
	t.Helper()
	if b, ok := c.broker.(*kraft.Broker); ok {
		addr, direct, ok = b.Listener(name)
		if ok {
			return addr, direct
		}
	}
	t.Fatalf("%s has no listener %s", c, name)
	return "", ""
}

// Close stops a broker returned by StartKafka.
func (c *Cluster) Close() error { return c.broker.Close() }

// LogPath returns the path of the broker's log, or "" if there is none.
func (c *Cluster) LogPath() string {
	if b, ok := c.broker.(*kraft.Broker); ok {
		return b.LogPath()
	}
	return ""
}

// Stop shuts the broker down gracefully.
func (c *Cluster) Stop(t testing.TB) { t.Helper(); c.control(t, "stop", c.ownedBroker().Stop) }

// Kill crashes the broker.
func (c *Cluster) Kill(t testing.TB) { t.Helper(); c.control(t, "kill", c.ownedBroker().Kill) }

// Start starts the broker again, on the same port with the same data, and returns when it answers.
func (c *Cluster) Start(t testing.TB) {
	t.Helper()
	c.control(t, "start", func() error { return c.ownedBroker().Start(context.WithoutCancel(t.Context())) })
}

func (c *Cluster) control(t testing.TB, verb string, do func() error) {
	t.Helper()
	if err := do(); err != nil {
		t.Fatalf("%s %s: %v", verb, c.What, err)
	}
}

func (c *Cluster) ownedBroker() broker {
	if !c.owned {
		panic("harness: this broker belongs to other tests too: use harness.OwnKafka")
	}
	return c.broker
}

// Client returns a Kafka client that is closed when the test ends.
func (c *Cluster) Client(t testing.TB, opts ...kgo.Opt) *kgo.Client {
	t.Helper()
	client, err := kgo.NewClient(append([]kgo.Opt{
		kgo.SeedBrokers(strings.Split(c.addr, ",")...),
		kgo.MetadataMinAge(50 * time.Millisecond), // discover new topics quickly
		kgo.MetadataMaxAge(500 * time.Millisecond),
	}, opts...)...)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(client.Close)
	return client
}

// DirectClient returns a client that bypasses the proxy and is unaffected by its faults.
func (c *Cluster) DirectClient(t testing.TB, opts ...kgo.Opt) *kgo.Client {
	t.Helper()
	if c.direct == "" {
		return c.Client(t, opts...)
	}
	return c.Client(t, append(opts, kgo.Dialer(func(ctx context.Context, network, _ string) (net.Conn, error) {
		return (&net.Dialer{}).DialContext(ctx, network, c.direct)
	}))...)
}

// Topic creates a uniquely named topic that is deleted when the test ends.
func (c *Cluster) Topic(t testing.TB, partitions int) string {
	t.Helper()
	topic := Name(t)
	c.CreateTopic(t, topic, partitions)
	return topic
}

// CreateTopic creates a topic that is deleted when the test ends. No other test may use its name.
func (c *Cluster) CreateTopic(t testing.TB, topic string, partitions int) {
	t.Helper()
	admin := kadm.NewClient(c.Client(t))
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	if _, err := admin.CreateTopic(ctx, int32(partitions), 1, nil, topic); err != nil {
		t.Fatalf("create topic %s: %v", topic, err)
	}
	t.Cleanup(func() {
		ctx, cancel := context.WithTimeout(context.Background(), 5*time.Second)
		defer cancel()
		if _, err := admin.DeleteTopic(ctx, topic); err != nil {
			t.Logf("topic %s is left over: %v", topic, err) // the broker may be stopped
		}
	})

	// The controller has answered, but a busy broker learns of the topic later than a producer gives up.
	for {
		topics, err := admin.ListTopics(ctx, topic)
		if err != nil {
			t.Fatalf("describe topic %s: %v", topic, err)
		}
		if !errors.Is(topics[topic].Err, kerr.UnknownTopicOrPartition) {
			return
		}
		if ctx.Err() != nil {
			t.Fatalf("the broker does not know topic %s", topic)
		}
		time.Sleep(20 * time.Millisecond)
	}
}

const whatFake = "kfake"

func (c *Cluster) String() string { return fmt.Sprintf("%s on %s", c.What, c.addr) }
