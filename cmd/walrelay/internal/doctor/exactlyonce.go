package doctor

import (
	"context"
	"errors"
	"fmt"
	"math"
	"slices"
	"strings"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"
	"golang.org/x/sync/errgroup"

	"walrelay/cmd/walrelay/internal/printer"
	"walrelay/delivery"
	"walrelay/relay"
	"walrelay/sink"
)

// checkExactlyOnce checks the additional requirements of RELAY_DELIVERY=exactly-once.
func (c *cluster) checkExactlyOnce(ctx context.Context) {
	const check = "transactions"
	id := c.cfg.Kafka.TransactionalID
	protocol := onceValue(c.checker, "transaction protocol", func() transactionProtocol { return c.readTransactionProtocol(ctx) })
	err := c.probeTransactionalID(ctx, id)
	switch {
	case errors.Is(err, kerr.TransactionalIDAuthorizationFailed):
		c.fail(check, fmt.Sprintf("the relay lacks ACLs for transactional ids that begin with %q", id),
			c.allow("--resource-pattern-type prefixed --transactional-id "+printer.ShellWord(id), "Write", "Describe"))
	case err != nil:
		c.fail(check, err.Error())
	case protocol.safe(), protocol.upgradable():
		c.ok(check, "the relay can use transactional ids that begin with %q", id)
	default:
		c.ok(check, "the relay can use transactional ids that begin with %q; "+markerRisk, id)
	}

	if protocol.upgradable() {
		c.warn(check, "the cluster supports transaction.version=2, but has not enabled it: "+markerRisk,
			shell("kafka-features.sh --bootstrap-server %s upgrade --feature transaction.version=2", c.servers()))
	}

	c.once(ctx, "transaction settings", c.checkTransactionSettings)
	c.checkCheckpointTopic(ctx)
}

// probeTransactionalID tests the ACL by ending a nonexistent transaction: the broker authorizes the
// request before rejecting it. It skips coordinator lookup, which would create __transaction_state.
func (c *cluster) probeTransactionalID(ctx context.Context, id string) error {
	ctx, done := context.WithTimeout(ctx, requestTimeout)
	defer done()

	req := kmsg.NewPtrEndTxnRequest()
	req.TransactionalID = id + "-doctor"
	req.ProducerID = math.MaxInt64
	req.ProducerEpoch = 0

	resp, err := c.client.Broker(c.alive).RetriableRequest(ctx, req)
	if err != nil {
		return fmt.Errorf("check the transactional id: %w", err)
	}

	if err := kerr.ErrorForCode(resp.(*kmsg.EndTxnResponse).ErrorCode); errors.Is(err, kerr.TransactionalIDAuthorizationFailed) {
		return err
	}

	return nil // any other error means that authorization succeeded
}

// checkCheckpointTopic checks the topic that stores the relay's position.
func (c *cluster) checkCheckpointTopic(ctx context.Context) {
	const (
		check = "checkpoints"
		name  = sink.CheckpointTopic
	)
	found, err := c.describe(ctx, []string{name})
	if err == nil && len(found) == 1 {
		err = kerr.ErrorForCode(found[0].ErrorCode)
	}

	switch {
	case errors.Is(err, kerr.UnknownTopicOrPartition) && !c.cfg.Kafka.TopicCreate:
		c.fail(check, fmt.Sprintf("topic %s does not exist, and KAFKA_TOPIC_CREATE is false", name),
			shell("kafka-topics.sh --bootstrap-server %s --create --topic %s --partitions 1 --config cleanup.policy=compact%s",
				c.servers(), name, c.replicationFlags(name)))
	case errors.Is(err, kerr.UnknownTopicOrPartition):
		responses, err := c.tryCreate(ctx, []topic{{name: name}})
		if err == nil && len(responses) == 1 {
			err = kerr.ErrorForCode(responses[0].ErrorCode)
		}
		if errors.Is(err, kerr.TopicAuthorizationFailed) || errors.Is(err, kerr.ClusterAuthorizationFailed) {
			c.fail(check, fmt.Sprintf("topic %s does not exist, and the relay lacks the Create ACL", name), c.grant(name, c.requiredACLs()...))
			return
		}
		if err != nil {
			c.fail(check, fmt.Sprintf("topic %s cannot be created: %v", name, err))
			return
		}
		c.ok(check, "the relay will create topic %s at startup", name)
	case errors.Is(err, kerr.TopicAuthorizationFailed):
		c.fail(check, fmt.Sprintf("the relay lacks ACLs for topic %s", name), c.grant(name, c.requiredACLs()...))
	case err != nil:
		c.fail(check, fmt.Sprintf("topic %s: %v", name, err))
	default:
		t := newTopic(found[0])
		if !t.allows(kmsg.ACLOperationRead) || !t.allows(kmsg.ACLOperationWrite) {
			c.fail(check, fmt.Sprintf("the relay needs the Read and Write ACLs on topic %s", name), c.grant(name, "Read", "Write", "Describe", "DescribeConfigs"))
			return
		}

		all := []topic{t}
		c.configs(ctx, all)
		if writable := c.writable(all[0]); c.compacted(all[0]) && writable {
			c.ok(check, "topic %s is compacted, readable and writable", name)
		}
	}
}

// compacted checks that retention cannot delete a checkpoint.
func (c *cluster) compacted(t topic) bool {
	const check = "checkpoints"
	fix := c.alter(t.name, "cleanup.policy", "compact")
	switch policy, known := t.configs["cleanup.policy"]; {
	case !known:
		c.skip(check, "not checked: cannot read the cleanup.policy of "+t.name)
	case !strings.Contains(policy, "compact"):
		c.fail(check, fmt.Sprintf("topic %s is not compacted, so the relay refuses to publish", t.name), fix)
	case strings.Contains(policy, "delete"):
		c.warn(check, fmt.Sprintf("topic %s has cleanup.policy=%s: retention can delete the checkpoint of an idle relay", t.name, policy), fix)
	default:
		return true
	}
	return false
}

// nameCheckpoints determines which checkpoint records the relay would read.
func (d *database) nameCheckpoints(ctx context.Context) {
	if d.cfg.Relay.Delivery != relay.ExactlyOnce {
		return
	}

	var system string
	if err := d.conn.QueryRow(ctx, "SELECT system_identifier::text FROM pg_control_system()").Scan(&system); err != nil {
		d.skip("checkpoints", "not checked: "+err.Error())
		return
	}

	for _, m := range d.managers() {
		d.checkpointNames = append(d.checkpointNames, delivery.CheckpointName(system, d.server, m.Outbox))
	}
}

// checkCheckpointRecords checks that the relay can decode its checkpoints.
func (c *cluster) checkCheckpointRecords(ctx context.Context) {
	const check = "checkpoints"
	ctx, done := context.WithTimeout(ctx, requestTimeout)
	defer done()

	reported := "" // a problem of the whole topic recurs for each shard
	for _, name := range c.checkpointNames {
		problem, hint, err := c.cfg.Kafka.CheckCheckpoint(ctx, c.client, name)
		switch {
		case errors.Is(err, kerr.UnknownTopicOrPartition), errors.Is(err, kerr.TopicAuthorizationFailed):
			return // checkCheckpointTopic has reported that
		case err != nil:
			c.skip(check, "the relay's checkpoint was not checked: "+err.Error())
			return
		case problem != "" && problem != reported:
			reported = problem
			c.fail(check, problem, do("%s", hint))
		}
	}
}

// checkTransactionSettings checks the broker settings that prevent a transactional producer from starting.
func (c *cluster) checkTransactionSettings(ctx context.Context) {
	const (
		check       = "transactions"
		maxTimeout  = "transaction.max.timeout.ms"
		logReplicas = "transaction.state.log.replication.factor"
	)

	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()

	resources, err := kadm.NewClient(c.client).DescribeBrokerConfigs(ctx, int32(c.alive))
	settings := make(map[string]int)
	for _, r := range resources {
		for _, config := range r.Configs {
			settings[config.Key] = number(config.MaybeValue())
		}
	}
	if err != nil || settings[maxTimeout] == 0 {
		c.skip(check, "the brokers' transaction settings were not checked: reading them requires DescribeConfigs on the cluster")
		return
	}

	if needed := int(sink.TransactionTimeout.Milliseconds()); settings[maxTimeout] < needed {
		c.fail(check, fmt.Sprintf("%s is %d, below the relay's transaction timeout", maxTimeout, settings[maxTimeout]),
			do("set %s to at least %d on the brokers", maxTimeout, needed))
	}

	if settings[logReplicas] <= len(c.brokers) {
		return
	}

	if log, err := c.describe(ctx, []string{"__transaction_state"}); err == nil && len(log) == 1 && log[0].ErrorCode == kerr.UnknownTopicOrPartition.Code {
		c.fail(check, fmt.Sprintf("Kafka cannot create its transaction log: %s is %d, but the cluster has %s",
			logReplicas, settings[logReplicas], printer.Count(len(c.brokers), "broker")),
			do("add brokers, or lower %s and transaction.state.log.min.isr", logReplicas))
	}
}

const (
	transactionVersion = "transaction.version"

	// markerRisk is described under "Older transaction protocols" in the manual.
	markerRisk = "without transaction.version=2 and Kafka 4.2, a request that is delayed between brokers can lose or duplicate events"
)

// transactionProtocol tells whether the brokers reject a late transaction marker. Each field is true only if all brokers confirm it.
type transactionProtocol struct {
	supported     bool // transaction.version=2
	enabled       bool
	checksMarkers bool // KIP-1228
}

func (p transactionProtocol) safe() bool { return p.enabled && p.checksMarkers }

func (p transactionProtocol) upgradable() bool { return p.supported && !p.enabled }

// readTransactionProtocol asks every broker, because they differ during an upgrade.
func (c *cluster) readTransactionProtocol(ctx context.Context) transactionProtocol {
	if c.unreachable > 0 {
		return transactionProtocol{} // checkBrokers has reported them, and waited for those that hang
	}

	responses := make([]*kmsg.ApiVersionsResponse, len(c.brokers))
	var group errgroup.Group
	for i, b := range c.brokers {
		group.Go(func() (err error) {
			responses[i], err = c.apiVersions(ctx, int(b.NodeID))
			return err
		})
	}
	if group.Wait() != nil {
		return transactionProtocol{}
	}

	all := transactionProtocol{supported: true, enabled: true, checksMarkers: true}
	for _, resp := range responses {
		p := protocolOf(resp)
		all.supported = all.supported && p.supported
		all.enabled = all.enabled && p.enabled
		all.checksMarkers = all.checksMarkers && p.checksMarkers
	}
	return all
}

func protocolOf(resp *kmsg.ApiVersionsResponse) transactionProtocol {
	return transactionProtocol{
		supported: slices.ContainsFunc(resp.SupportedFeatures, func(f kmsg.ApiVersionsResponseSupportedFeature) bool {
			return f.Name == transactionVersion && f.MaxVersion >= 2
		}),
		enabled: slices.ContainsFunc(resp.FinalizedFeatures, func(f kmsg.ApiVersionsResponseFinalizedFeature) bool {
			return f.Name == transactionVersion && f.MaxVersionLevel >= 2
		}),
		checksMarkers: slices.ContainsFunc(resp.ApiKeys, func(k kmsg.ApiVersionsResponseApiKey) bool {
			return k.ApiKey == kmsg.WriteTxnMarkers.Int16() && k.MaxVersion >= 2
		}),
	}
}
