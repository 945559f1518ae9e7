package doctor

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"walrelay/cmd/walrelay/internal/printer"
	"walrelay/internal/commalist"
	"walrelay/internal/timing"
	"walrelay/relay"
	"walrelay/router"
	"walrelay/runner/status"
	"walrelay/sink/clusterid"
	"walrelay/sink/kafkameta"
)

const (
	dialTimeout    = 5 * time.Second
	requestTimeout = 10 * time.Second
	retryPause     = 250 * time.Millisecond
)

// cluster holds the state of the Kafka checks.
type cluster struct {
	*checker
	client  *kgo.Client
	id      string // empty if the cluster reports none
	brokers []kmsg.MetadataResponseBroker
	alive   int     // node id of a reachable broker
	checked []topic // for the production checklist

	unreachable     int // how many of the brokers
	minISRCapped    bool
	deadLetterTopic string // RELAY_DEAD_LETTER_TOPIC, unless events are routed to it too
}

// kafka checks connectivity, authentication, ACLs and topics.
func (c *checker) kafka(ctx context.Context, routes routes) {
	if len(routes.topics) == 0 {
		routes = c.exampleRoutes()
	}

	connected := onceValue(c, "brokers", func() *cluster { return c.connectKafka(ctx) })
	c.checkStoredSettings(connected)

	if connected != nil {
		own := *connected
		own.checker = c
		key := fmt.Sprintf("topics %q %t %q", routes.topics, routes.guess, c.cfg.Relay.DeadLetterTopic)
		own.compareRecords(ctx, onceValue(c, key, func() *recordSample { return own.checkTopics(ctx, routes) }))
		own.checkCheckpointRecords(ctx)
	}

	// The schema registry is checked even if the brokers are unreachable.
	c.once(ctx, fmt.Sprintf("registry %#v", routes), func(ctx context.Context) { c.registry(ctx, routes) })
}

// connectKafka runs the checks that need no topic. It returns nil if no broker is reachable.
func (c *checker) connectKafka(ctx context.Context) *cluster {
	connect, err := c.cfg.Kafka.Connect(slog.New(slog.DiscardHandler))
	if err != nil {
		c.fail("connection", err.Error())
		return nil
	}

	kafka := &cluster{checker: c}
	kafka.client, err = kgo.NewClient(append(connect, kgo.SeedBrokers(c.cfg.Kafka.Brokers...), kgo.ClientID(c.cfg.Kafka.ClientID), kgo.DisableClientMetrics(),
		kgo.DialTimeout(dialTimeout), kgo.RequestRetries(1), kgo.RetryTimeout(requestTimeout))...)
	if err != nil {
		c.fail("connection", err.Error())
		return nil
	}

	c.shared.closeClient = kafka.client.Close
	if !kafka.checkBrokers(ctx) {
		c.skip("the rest", "requires a connection to Kafka")
		return nil
	}

	kafka.checkClock(ctx)
	kafka.checkProducer(ctx)
	kafka.minISRCapped = kafka.capsMinISR(ctx)
	return kafka
}

// checkTopics checks every topic that the relay writes to, and returns the latest records of the rows' topics.
func (c *cluster) checkTopics(ctx context.Context, routes routes) *recordSample {
	defer c.topicChecklist()

	sample := c.topics(ctx, routes)
	c.auditChecklist(sample.denied)

	if deadLetterTopic := c.cfg.Relay.DeadLetterTopic; deadLetterTopic != "" && !slices.Contains(routes.topics, deadLetterTopic) {
		c.deadLetterTopic = deadLetterTopic
		routes.topics = []string{deadLetterTopic}
		routes.guess = false
		c.topics(ctx, routes)
	}

	if c.cfg.Relay.Delivery == relay.ExactlyOnce {
		c.checkExactlyOnce(ctx)
	}

	return sample
}

// exampleRoutes returns an example topic for use if the outbox could not be read.
func (c *checker) exampleRoutes() routes {
	name, _ := status.DatabaseOf(c.cfg.Database.URL)
	if r, err := router.New(c.cfg.Router, name); err == nil {
		return guess(r)
	}
	return routes{}
}

// checkBrokers contacts each bootstrap address and then each advertised address, which is where
// records are sent. It reports whether any broker is reachable.
func (c *cluster) checkBrokers(ctx context.Context) bool {
	const check = "connection"
	addresses := c.cfg.Kafka.Brokers
	responses, errs := c.ping(ctx, c.client.SeedBrokers())
	first := slices.IndexFunc(responses, func(m *kmsg.MetadataResponse) bool { return m != nil })
	if first < 0 {
		fix, refused := c.explainConnect(errs[0])
		switch {
		case refused:
			c.fail("login", fmt.Sprintf("authentication failed at %s: %v", strings.Join(addresses, ", "), errs[0]), fix)
		case len(addresses) == 1:
			c.fail(check, fmt.Sprintf("%s is unreachable: %v", addresses[0], errs[0]), fix)
		default:
			c.fail(check, fmt.Sprintf("all brokers are unreachable (%s): %v", strings.Join(addresses, ", "), errs[0]), fix)
		}
		return false
	}

	var responding []string
	for i, err := range errs {
		if err == nil {
			responding = append(responding, addresses[i])
			continue
		}
		fix, _ := c.explainConnect(err)
		c.warn(check, fmt.Sprintf("%s is unreachable: %v", addresses[i], err), fix)
	}
	if len(responding) < len(addresses) { // the client would send some of the later requests to the others
		_ = c.client.UpdateSeedBrokers(responding...) // it has parsed them before
	}

	var ids clusterid.Comparison
	for i, resp := range responses {
		if err := ids.Add(addresses[i], clusterid.Of(resp)); err != nil {
			c.fail(check, err.Error(), do(clusterid.Advice))
			return false
		}
	}

	c.id = clusterid.Of(responses[first])
	c.brokers = responses[first].Brokers
	var nodes []*kgo.Broker
	var advertised []string
	for _, b := range c.brokers {
		nodes = append(nodes, c.client.Broker(int(b.NodeID)))
		advertised = append(advertised, net.JoinHostPort(b.Host, strconv.Itoa(int(b.Port))))
	}

	// The client resolves node ids only after a metadata request of its own.
	if _, err := kmsg.NewPtrMetadataRequest().RequestWith(ctx, c.client); err != nil {
		c.fail(check, err.Error())
		return false
	}

	_, errs = c.ping(ctx, nodes)
	for i, err := range errs {
		b := c.brokers[i]
		if err == nil {
			c.alive = int(b.NodeID)
		} else {
			c.unreachable++
			c.fail(check, fmt.Sprintf("broker %d is unreachable at its advertised address %s: %v", b.NodeID, advertised[i], err),
				do("start the broker, or set advertised.listeners to an address that this machine can reach"))
		}
	}

	if c.unreachable == 0 {
		c.ok(check, "%s at %s", printer.Count(len(nodes), "broker"), commalist.Join(advertised, maxListed))
		c.ok("login", "%s", c.login())
	}

	return c.unreachable < len(nodes)
}

// ping sends an empty metadata request to all the brokers concurrently.
func (c *cluster) ping(ctx context.Context, to []*kgo.Broker) ([]*kmsg.MetadataResponse, []error) {
	responses := make([]*kmsg.MetadataResponse, len(to))
	errs := make([]error, len(to))
	var group sync.WaitGroup
	for i, b := range to {
		group.Go(func() {
			ctx, done := context.WithTimeout(ctx, requestTimeout)
			defer done()

			resp, err := b.Request(ctx, kafkameta.Request())
			errs[i] = err
			if err == nil {
				responses[i] = resp.(*kmsg.MetadataResponse)
			}
		})
	}

	group.Wait()
	return responses, errs
}

// explainConnect returns the fix for a connection error and whether the broker rejected the client.
func (c *cluster) explainConnect(err error) (fix Step, refused bool) {
	advice, refused := c.cfg.Kafka.Explain(err)
	return do("%s", cmp.Or(advice, "check KAFKA_BROKERS and that the brokers are running")), refused
}

func (c *cluster) login() string {
	transport := "without TLS"
	if c.cfg.Kafka.TLS.Enabled {
		transport = "over TLS"
	}

	switch s := c.cfg.Kafka.SASL; {
	case s.Mechanism == "":
		return "none, " + transport
	case s.Username != "":
		return fmt.Sprintf("user %q with %s, %s", s.Username, s.Mechanism, transport)
	default:
		return s.Mechanism + ", " + transport
	}
}

// checkClock checks for clock skew. Only the DescribeQuorum response reveals Kafka's time.
func (c *cluster) checkClock(ctx context.Context) {
	const notChecked = "not checked: requires Kafka 3.3 or later with KRaft, and the Describe ACL on the cluster"
	ctx, done := context.WithTimeout(ctx, requestTimeout)
	defer done()

	if !c.mayDescribeCluster(ctx) { // a broker logs an error if it denies DescribeQuorum
		c.skip("clock", notChecked)
		return
	}

	req := kmsg.NewPtrDescribeQuorumRequest()
	topic := kmsg.NewDescribeQuorumRequestTopic()
	partition := kmsg.NewDescribeQuorumRequestTopicPartition()
	topic.Topic = "__cluster_metadata"
	topic.Partitions = append(topic.Partitions, partition)
	req.Topics = append(req.Topics, topic)

	sent := time.Now()
	resp, err := req.RequestWith(ctx, c.client)
	answered := time.Now()
	if err == nil && resp.ErrorCode == 0 && len(resp.Topics) == 1 && len(resp.Topics[0].Partitions) == 1 {
		p := resp.Topics[0].Partitions[0]
		for _, voter := range p.CurrentVoters {
			if voter.ReplicaID == p.LeaderID && voter.LastFetchTimestamp > 0 {
				// Kafka's timestamp has millisecond precision.
				c.clock("Kafka", sent.Truncate(time.Millisecond), time.UnixMilli(voter.LastFetchTimestamp), answered)
				return
			}
		}
	}

	c.skip("clock", notChecked)
}

// mayDescribeCluster reports whether the brokers confirm that the user has the Describe ACL on the cluster.
func (c *cluster) mayDescribeCluster(ctx context.Context) bool {
	req := kmsg.NewPtrDescribeClusterRequest()
	req.IncludeClusterAuthorizedOperations = true
	resp, err := req.RequestWith(ctx, c.client.Broker(c.alive))
	return err == nil && resp.ClusterAuthorizedOperations&(1<<kmsg.ACLOperationDescribe) != 0
}

// checkProducer requests a producer id, as an idempotent producer does at startup.
func (c *cluster) checkProducer(ctx context.Context) {
	const check = "producer"
	err := c.requestProducerID(ctx)

	// A broker that has just started refuses until the controller has given it a block of ids.
	for began := time.Now(); kerr.IsRetriable(err) && time.Since(began) < requestTimeout && timing.Sleep(ctx, retryPause) == nil; {
		err = c.requestProducerID(ctx)
	}
	if err != nil {
		fix := do("see the broker's log")
		if errors.Is(err, kerr.ClusterAuthorizationFailed) {
			fix = do("grant the relay's user IdempotentWrite on the cluster (Amazon MSK with IAM: " +
				"kafka-cluster:WriteDataIdempotently), or Write on a topic")
		}
		c.fail(check, "cannot obtain a producer id: "+err.Error(), fix)
		return
	}

	c.ok(check, "idempotent writes are allowed")
}

func (c *cluster) requestProducerID(ctx context.Context) error {
	ctx, done := context.WithTimeout(ctx, requestTimeout)
	defer done()

	req := kmsg.NewPtrInitProducerIDRequest()
	req.TransactionTimeoutMillis = int32(requestTimeout.Milliseconds())

	resp, err := req.RequestWith(ctx, c.client)
	if err != nil {
		return err
	}
	return kerr.ErrorForCode(resp.ErrorCode)
}

func (c *cluster) apiVersions(ctx context.Context, broker int) (*kmsg.ApiVersionsResponse, error) {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()

	req := kmsg.NewPtrApiVersionsRequest()
	req.ClientSoftwareName = "walrelay"
	req.ClientSoftwareVersion = "1"
	return req.RequestWith(ctx, c.client.Broker(broker))
}
