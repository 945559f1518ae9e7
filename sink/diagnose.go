package sink

import (
	"context"
	"errors"
	"fmt"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// NewTopic returns the request that the producer passes to newtopic.Create. For CheckpointTopic it has
// only the settings that the producer cannot do without.
func (c *Config) NewTopic(name string) kmsg.CreateTopicsRequestTopic { return c.newTopic(name, true) }

// Explain diagnoses a failed first connection. hint is the suggested fix, or empty unless the error
// points to TLS or SASL. wasRefused reports an authentication or certificate failure.
func (c *Config) Explain(err error) (hint string, wasRefused bool) {
	return c.auth().Explain(err)
}

// CheckCheckpoint reads the last committed checkpoint of shard, without writing or fencing its relay.
// If Resume would refuse it or could never read it, problem and hint are the reason and the suggested fix.
func (c *Config) CheckCheckpoint(ctx context.Context, client *kgo.Client, shard string) (problem, hint string, err error) {
	key := c.transactionalID(shard)
	value, err := peekCheckpoint(ctx, client, key)
	if isLastingReadError(err) {
		return fmt.Sprintf("topic %s cannot be read: %v", CheckpointTopic, err), c.unreadableTopicHint(err, len(client.DiscoveredBrokers())), nil
	}
	if err != nil {
		return "", "", err
	}

	if _, err := parseCheckpoint(key, value); err != nil {
		return err.Error(), c.damagedCheckpointHint(), nil
	}
	return "", "", nil
}

// isLastingReadError reports whether a search for a checkpoint would fail again, for a reason other than a missing ACL.
func isLastingReadError(err error) bool {
	switch {
	case isDamagedLog(err):
		return true
	case errors.Is(err, kerr.OffsetOutOfRange), errors.Is(err, kerr.TopicAuthorizationFailed): // a new search lists the offsets again
		return false
	}
	return isPermanent(err)
}

// isDamagedLog reports whether the client or the broker has found a batch that it cannot read.
func isDamagedLog(err error) bool {
	return errors.Is(err, errUndecodable) || errors.Is(err, kerr.CorruptMessage) // only a producer can retry the latter
}

// unreadableTopicHint does not suggest a new transactional id, whose search would meet the same batch.
func (c *Config) unreadableTopicHint(err error, brokers int) string {
	if !isDamagedLog(err) {
		return "see the log of the broker that leads its partition 0"
	}

	create := "create it again (" + c.createCommand(CheckpointTopic, brokers) + ")"
	if c.TopicCreate {
		create += " unless their ACLs let them do that"
	}
	return "the topic's data is damaged: stop all relays that use exactly-once on this cluster, delete the topic, " + create +
		", and start them; they may then publish their latest events again, " + olderEventRisk
}

// olderEventRisk completes the advice that discards a checkpoint.
const olderEventRisk = "so that a key can end on an older event"
