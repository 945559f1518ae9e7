package doctor

import (
	"context"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/twmb/franz-go/pkg/kmsg"

	"walrelay/cmd/walrelay/internal/printer"
	"walrelay/sink/topicdelay"
)

// durable checks min.insync.replicas against the topic's replicas and ISR.
func (c *cluster) durable(t topic) bool {
	const (
		check = "replicas"
		name  = "min.insync.replicas"
	)
	minISR := number(t.configs[name])
	switch {
	case minISR > t.replicas:
		c.tooFewReplicas(t, minISR, c.alter(t.name, name, strconv.Itoa(t.replicas)))
	case minISR > t.insync:
		c.fail(check, fmt.Sprintf("%s has min.insync.replicas=%d but only %d of %s in sync: Kafka rejects records",
			t.name, minISR, t.insync, printer.Count(t.replicas, "replica")),
			do("start the unavailable brokers; "+topicdelay.RemovedBrokersAdvice))
	case minISR == 1 && len(c.brokers) > 1 && t.replicas > 1:
		c.warn(check, fmt.Sprintf("%s has min.insync.replicas=1: one broker failure can lose acknowledged events", t.name), c.alter(t.name, name, "2"))
	case len(c.brokers) > 1 && t.replicas == 1:
		c.warn(check, fmt.Sprintf("%s has 1 replica in a cluster of %d brokers: one broker failure can lose events", t.name, len(c.brokers)),
			do("increase it to 3 replicas (kafka-reassign-partitions.sh) and set min.insync.replicas=2"))
	default:
		return true
	}
	return false
}

// checkNewTopic checks the replication settings that a topic created by the relay would have.
func (c *cluster) checkNewTopic(t topic) bool {
	minISR := number(t.configs["min.insync.replicas"])
	switch {
	case t.replicas <= 0 || minISR == 0:
		c.skip("replicas", "not checked: Kafka does not report the settings of "+t.name)
		return true
	case minISR > t.replicas && len(c.brokers) >= minISR:
		c.tooFewReplicas(t, minISR, set("KAFKA_TOPIC_REPLICATION_FACTOR=%d", min(minISR+1, len(c.brokers))))
	case minISR > t.replicas:
		c.tooFewReplicas(t, minISR, set("KAFKA_TOPIC_CONFIG=min.insync.replicas=%d", t.replicas))
	case len(c.brokers) > 1 && (t.replicas == 1 || minISR == 1):
		c.warn("replicas", fmt.Sprintf("%s would have %s and min.insync.replicas=%d: one broker failure can lose events",
			t.name, printer.Count(t.replicas, "replica"), minISR),
			set("KAFKA_TOPIC_REPLICATION_FACTOR=%d", min(3, len(c.brokers))), set("KAFKA_TOPIC_CONFIG=min.insync.replicas=%d", min(2, len(c.brokers))))
	default:
		return true
	}
	return false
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

// capsMinISR reports whether the brokers cap min.insync.replicas at the replication factor. Brokers
// do not report their version, so it tests for the DescribeTopicPartitions API, which was introduced
// together with the cap (KIP-966).
func (c *cluster) capsMinISR(ctx context.Context) bool {
	resp, err := c.apiVersions(ctx, c.alive)
	return err == nil && slices.ContainsFunc(resp.ApiKeys, func(k kmsg.ApiVersionsResponseApiKey) bool {
		return k.ApiKey == kmsg.DescribeTopicPartitions.Int16()
	})
}

const uncleanElections = "unclean.leader.election.enable"

// checkElections warns if a replica that is not in sync can become the leader.
func (c *cluster) checkElections(t topic, fix Step) {
	if t.replicas > 1 && strings.EqualFold(t.configs[uncleanElections], "true") {
		c.warn("replicas", fmt.Sprintf("%s has %s=true: a replica that lacks acknowledged events can become the leader", t.name, uncleanElections), fix)
	}
}

// cleanElectionsForNewTopics keeps the other settings of KAFKA_TOPIC_CONFIG.
func (c *cluster) cleanElectionsForNewTopics() Step {
	var settings []string
	for _, s := range c.cfg.Kafka.TopicConfig {
		if s.Name != uncleanElections {
			settings = append(settings, s.Name+"="+s.Value)
		}
	}
	return set("KAFKA_TOPIC_CONFIG=%s", strings.Join(append(settings, uncleanElections+"=false"), ","))
}
