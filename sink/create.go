package sink

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"walrelay/sink/newtopic"
)

// maxCreatePause limits the pause after a slow attempt to create a topic. An attempt blocks all lookups, so the pause lets
// the events that have waited for it look up their topics before the next one.
const maxCreatePause = 5 * time.Second

// newTopic returns the request that creates a topic. If minimal is set, the checkpoint topic gets
// only cleanup.policy=compact, because some managed services reject its other settings.
func (c *Config) newTopic(name string, minimal bool) kmsg.CreateTopicsRequestTopic {
	topic := kmsg.NewCreateTopicsRequestTopic()
	topic.Topic = name
	topic.NumPartitions = c.TopicPartitions
	topic.ReplicationFactor = c.TopicReplicationFactor

	settings := c.TopicConfig
	if name == CheckpointTopic {
		topic.NumPartitions = 1
		settings = checkpointConfig(minimal)
	}

	for _, s := range settings {
		topic.Configs = append(topic.Configs, kmsg.CreateTopicsRequestTopicConfig{Name: s.Name, Value: new(s.Value)})
	}

	return topic
}

// createCommand returns the command with which an operator creates a topic.
func (c *Config) createCommand(name string, brokers int) string {
	command := c.toolCommand("kafka-topics.sh") + " --create --topic " + name
	if name == CheckpointTopic {
		command += " --partitions 1 --config cleanup.policy=compact"
	}
	return command + newtopic.ReplicationFlags(c.newTopic(name, true), brokers)
}

// create creates the missing topics and schedules another lookup. A refusal can set topic.found. It returns an error
// only if ctx is canceled.
func (ts *topics) create(ctx context.Context, missing map[string]*topic) error {
	req := kmsg.NewCreateTopicsRequest()
	req.TimeoutMillis = int32(createTimeout.Milliseconds())

	for name, t := range missing {
		req.Topics = append(req.Topics, ts.p.cfg.newTopic(name, t.minimalConfig))
	}

	attempt, cancel := context.WithTimeout(ctx, createTimeout+requestTimeout)
	defer cancel()

	began := time.Now()
	results, err := newtopic.Create(attempt, ts.p.client.Load(), req, ts.brokers)
	took := time.Since(began)
	if err != nil {
		if ctx.Err() != nil {
			return ctx.Err()
		}

		ts.unansweredAt.Store(new(time.Now()))
		for _, t := range missing {
			if !slices.ContainsFunc(results, func(r kmsg.CreateTopicsResponseTopic) bool { return r.Topic == t.name }) {
				ts.retryCreate(t, err, took)
			}
		}
	}

	for _, r := range results {
		t := missing[r.Topic]
		if t == nil {
			continue
		}

		err := kerr.ErrorForCode(r.ErrorCode)
		detail := err
		if r.ErrorMessage != nil && *r.ErrorMessage != "" {
			detail = fmt.Errorf("create topic: %w (%s)", err, *r.ErrorMessage)
		}

		switch {
		case err == nil:
			t.createdAt.Store(new(time.Now()))
			ts.p.log.Info("topic created", "topic", t.name, "partitions", r.NumPartitions, "replication_factor", r.ReplicationFactor)
			ts.notReady(t, kerr.LeaderNotAvailable)
		case errors.Is(err, kerr.RequestTimedOut) || errors.Is(err, kerr.NotController):
			ts.retryCreate(t, err, took)
		case errors.Is(err, kerr.TopicAlreadyExists) || kerr.IsRetriable(err):
			ts.notReady(t, err) // created concurrently, or the controller is busy
		case t.name == CheckpointTopic && !t.minimalConfig && (errors.Is(err, kerr.InvalidConfig) || errors.Is(err, kerr.PolicyViolation)):
			t.minimalConfig = true
			ts.notReady(t, err) // retry with the minimal configuration
		case errors.Is(err, kerr.InvalidTopicException):
			ts.markInvalid(t, detail)
		case errors.Is(err, kerr.TopicAuthorizationFailed) || errors.Is(err, kerr.ClusterAuthorizationFailed):
			ts.markUnavailable(t, detail, "create the topic, or grant the relay's user Create on it")
		case errors.Is(err, kerr.InvalidReplicationFactor):
			ts.markUnavailable(t, detail, "set KAFKA_TOPIC_REPLICATION_FACTOR to at most the number of brokers, or create the topic")
		case errors.Is(err, kerr.InvalidPartitions):
			ts.markUnavailable(t, detail, "set KAFKA_TOPIC_PARTITIONS, or create the topic")
		case errors.Is(err, kerr.InvalidConfig):
			ts.markUnavailable(t, detail, "correct KAFKA_TOPIC_CONFIG, or create the topic")
		default:
			ts.markUnavailable(t, detail, "create the topic")
		}
	}

	return nil
}

// retryCreate handles an attempt to create a topic that Kafka has neither completed nor refused. The brokers have just
// answered a lookup, so they do not count as unreachable.
func (ts *topics) retryCreate(t *topic, err error, took time.Duration) {
	reason := "other"
	if kafka, ok := errors.AsType[*kerr.Error](err); ok {
		reason = kafka.Message
	}

	hint := "check that Kafka's controllers are available"
	if isDialError(err) {
		hint = advertisedHint
	}

	err = fmt.Errorf("create topic: %w: %s", err, hint)
	ts.p.failures.record(Refusal{Reason: reason, Topic: t.name, Text: err.Error()})
	ts.notReady(t, err)
	t.due = t.due.Add(min(took, maxCreatePause))
}

// CreateUnanswered reports whether a request to create topics has recently got no response. Either Kafka's controllers are
// unavailable, or this process cannot reach one broker, which CheckBrokers shows.
func (p *Producer) CreateUnanswered() bool {
	const recently = time.Minute // exceeds a pause, a lookup and the next attempt

	at := p.topics.unansweredAt.Load()
	return at != nil && time.Since(*at) < recently
}
