package doctor

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"walrelay/internal/commalist"
	"walrelay/postgres/state"
	"walrelay/relay/maintenance"
	"walrelay/sink/newtopic"
	"walrelay/sink/topicdelay"
)

// warnOfFlood precedes the advice to create many topics.
func (c *cluster) warnOfFlood(topics int) {
	if topics > topicdelay.Many && c.history == state.Published {
		c.warn("topics", fmt.Sprintf("%d topics do not exist: check their names before you create them", topics), do(topicdelay.FloodAdvice))
	}
}

// create reports whether the missing topics could be created, using a validate-only request.
func (c *cluster) create(ctx context.Context, missing []topic, guess bool) bool {
	const check = "topics"
	if len(missing) == 0 {
		return true
	}

	if !c.cfg.Kafka.TopicCreate {
		if guess {
			c.skip(check, "KAFKA_TOPIC_CREATE=false: create the topics before the first events are written")
			return true
		}

		c.warnOfFlood(len(missing))
		for _, t := range missing {
			policy := ""
			if t.name == c.deadLetterTopic {
				policy = " --config cleanup.policy=delete"
			}
			c.fail(check, fmt.Sprintf("%s does not exist, and KAFKA_TOPIC_CREATE is false: its %s", t.name, c.rejectionEffect()),
				shell("kafka-topics.sh --bootstrap-server %s --create --topic %s%s%s", c.servers(), t.name, policy, c.replicationFlags(t.name)))
		}
		return false
	}

	responses, err := c.tryCreate(ctx, missing)
	if err != nil {
		c.fail(check, err.Error())
		return false
	}
	if slices.ContainsFunc(responses, func(r kmsg.CreateTopicsResponseTopic) bool { return r.ErrorCode != 0 }) {
		c.warnOfFlood(len(missing))
	}

	good := true
	for _, r := range responses {
		err := kerr.ErrorForCode(r.ErrorCode)
		good = good && (err == nil || errors.Is(err, kerr.TopicAlreadyExists))
		refusal := fmt.Sprintf("%s cannot be created: %v", r.Topic, err)
		if r.ErrorMessage != nil {
			refusal += " (" + *r.ErrorMessage + ")"
		}

		switch {
		case err == nil:
			t := topic{name: "new topic " + r.Topic, replicas: int(r.ReplicationFactor), insync: int(r.ReplicationFactor), configs: make(map[string]string)}
			for _, config := range r.Configs {
				if config.Value != nil {
					t.configs[config.Name] = *config.Value
				}
			}
			c.checked = append(c.checked, t)
			good = c.checkNewTopic(t) && good
			c.checkElections(t, c.cleanElectionsForNewTopics())
		case errors.Is(err, kerr.TopicAlreadyExists):
		case errors.Is(err, kerr.TopicAuthorizationFailed), errors.Is(err, kerr.ClusterAuthorizationFailed):
			c.fail(check, fmt.Sprintf("%s does not exist, and the relay lacks the Create ACL", r.Topic), c.grant(r.Topic, c.requiredACLs()...))
		case errors.Is(err, kerr.InvalidReplicationFactor):
			c.fail(check, refusal, set("KAFKA_TOPIC_REPLICATION_FACTOR=%d", len(c.brokers)))
		default:
			c.fail(check, refusal, do("correct KAFKA_TOPIC_PARTITIONS and KAFKA_TOPIC_CONFIG, or create the topic manually"))
		}
	}

	if good && guess {
		c.ok(check, "the relay can create topics (validated with %s)", commalist.Join(namesOf(missing), maxListed))
	}

	return good
}

func (c *cluster) tryCreate(ctx context.Context, missing []topic) ([]kmsg.CreateTopicsResponseTopic, error) {
	ctx, done := context.WithTimeout(ctx, requestTimeout)
	defer done()

	req := kmsg.NewCreateTopicsRequest()
	req.TimeoutMillis = int32(requestTimeout.Milliseconds())
	req.ValidateOnly = true

	for _, t := range missing {
		kafka := c.cfg.Kafka
		if t.name == c.deadLetterTopic {
			kafka.TopicConfig = maintenance.DeadLetterTopicConfig(kafka.TopicConfig)
		}
		req.Topics = append(req.Topics, kafka.NewTopic(t.name))
	}

	results, err := newtopic.Create(ctx, c.client, req, len(c.brokers))
	if err != nil {
		return nil, fmt.Errorf("validate topic creation: %w", err)
	}

	return results, nil
}

// replicationFlags completes a command that creates a topic.
func (c *cluster) replicationFlags(name string) string {
	return newtopic.ReplicationFlags(c.cfg.Kafka.NewTopic(name), len(c.brokers))
}
