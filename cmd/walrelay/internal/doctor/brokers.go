package doctor

import (
	"context"
	"fmt"
	"slices"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"walrelay/cmd/walrelay/internal/printer"
	"walrelay/sink"
)

// capsMinISR reports whether the brokers cap min.insync.replicas at the replication factor. Brokers
// do not report their version, so it tests for the DescribeTopicPartitions API, which was introduced
// together with the cap (KIP-966).
func (c *cluster) capsMinISR(ctx context.Context) bool {
	resp, err := c.apiVersions(ctx, c.alive)
	return err == nil && slices.ContainsFunc(resp.ApiKeys, func(k kmsg.ApiVersionsResponseApiKey) bool {
		return k.ApiKey == kmsg.DescribeTopicPartitions.Int16()
	})
}

func (c *cluster) apiVersions(ctx context.Context, broker int) (*kmsg.ApiVersionsResponse, error) {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()

	req := kmsg.NewPtrApiVersionsRequest()
	req.ClientSoftwareName = "walrelay"
	req.ClientSoftwareVersion = "1"
	return req.RequestWith(ctx, c.client.Broker(broker))
}

// tooFewReplicas reports a min.insync.replicas above the topic's replication factor.
func (c *cluster) tooFewReplicas(t topic, minISR int, fix Step) {
	text := fmt.Sprintf("%s has min.insync.replicas=%d but only %s", t.name, minISR, printer.Count(t.replicas, "replica"))
	if c.minISRCapped && t.insync == t.replicas {
		c.warn("replicas", text+": Kafka acknowledges records with fewer copies than configured", fix)
		return
	}
	c.fail("replicas", text+": Kafka refuses every record", fix)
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
