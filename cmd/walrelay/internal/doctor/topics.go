package doctor

import (
	"context"
	"errors"
	"fmt"
	"math"
	"slices"
	"strconv"
	"strings"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"walrelay/cmd/walrelay/internal/cli"
	"walrelay/cmd/walrelay/internal/printer"
	"walrelay/internal/commalist"
	"walrelay/sink"
	"walrelay/sink/kafkameta"
)

// topic is the metadata of an existing topic or of one that the relay would create.
type topic struct {
	name       string
	partitions int
	replicas   int
	insync     int // smallest ISR of any partition
	offline    int // partitions without a leader
	authorized int32
	configs    map[string]string // nil if they could not be read
}

// maxTopics limits the number of topics that are checked.
const maxTopics = 200

// topics checks that each topic is writable or could be created, and returns the latest records of those that exist.
func (c *cluster) topics(ctx context.Context, r routes) *recordSample {
	const check = "topics"
	if len(r.topics) == 0 {
		c.skip(check, "not checked: no rows from which to determine the topics")
		return new(recordSample)
	}

	names := r.topics[:min(len(r.topics), maxTopics)]
	if rest := r.topics[len(names):]; len(rest) > 0 {
		c.skip(check, fmt.Sprintf("only the first %d topics are checked, not %s", maxTopics, commalist.Join(rest, maxListed)))
	}

	if r.guess {
		c.skip(check, "no rows from which to determine the topics: only the example "+commalist.Join(names, maxListed)+" is checked")
	}

	metadata, err := c.describe(ctx, names)
	if err != nil {
		c.fail(check, err.Error())
		return new(recordSample)
	}

	var existing, missing []topic
	refused := 0
	for _, m := range metadata {
		switch err := kerr.ErrorForCode(m.ErrorCode); {
		case m.Topic == nil:
		case err == nil || errors.Is(err, kerr.LeaderNotAvailable):
			existing = append(existing, newTopic(m))
		case errors.Is(err, kerr.UnknownTopicOrPartition):
			missing = append(missing, topic{name: *m.Topic})
		case errors.Is(err, kerr.TopicAuthorizationFailed):
			refused++
			c.fail(check, fmt.Sprintf("%s: the relay lacks the Describe ACL", *m.Topic), c.grant(*m.Topic, c.requiredACLs()...))
		default:
			refused++
			c.fail(check, fmt.Sprintf("%s: %v", *m.Topic, err), do("see the broker's log"))
		}
	}

	c.configs(ctx, existing)
	c.checked = append(c.checked, existing...)

	good := refused == 0
	for _, t := range existing {
		good = c.writable(t) && good
		c.topicSettings(t)
	}

	good = c.create(ctx, missing, r.guess) && good
	if good && !r.guess {
		if len(existing) > 0 {
			c.ok(check, "the relay can write to %s", commalist.Join(namesOf(existing), maxListed))
		}
		if len(missing) > 0 {
			c.ok(check, "the relay can create %s", commalist.Join(namesOf(missing), maxListed))
		}
	}

	sample := c.sampleRecords(ctx, existing, missing)
	c.checkPartitioner(existing, sample)
	return sample
}

func namesOf(all []topic) (names []string) {
	for _, t := range all {
		names = append(names, t.name)
	}
	return names
}

// describe returns the metadata and authorized operations of topics without creating them.
func (c *cluster) describe(ctx context.Context, names []string) ([]kmsg.MetadataResponseTopic, error) {
	ctx, done := context.WithTimeout(ctx, requestTimeout)
	defer done()

	req := kafkameta.Request(names...)
	req.IncludeTopicAuthorizedOperations = true

	resp, err := req.RequestWith(ctx, c.client)
	if err != nil {
		return nil, fmt.Errorf("look up topics: %w", err)
	}

	return resp.Topics, nil
}

func newTopic(m kmsg.MetadataResponseTopic) topic {
	t := topic{name: *m.Topic, partitions: len(m.Partitions), authorized: m.AuthorizedOperations, insync: math.MaxInt, replicas: math.MaxInt}
	for _, p := range m.Partitions {
		t.insync = min(t.insync, len(p.ISR))
		t.replicas = min(t.replicas, len(p.Replicas))
		if p.Leader < 0 {
			t.offline++
		}
	}
	return t
}

// allows reports whether op is authorized. It assumes so for brokers before 2.3, which do not
// report it.
func (t topic) allows(op kmsg.ACLOperation) bool {
	return t.authorized == math.MinInt32 || t.authorized&(1<<op) != 0
}

// configs fills in the configuration of each topic.
func (c *cluster) configs(ctx context.Context, all []topic) {
	if len(all) == 0 {
		return
	}

	ctx, done := context.WithTimeout(ctx, requestTimeout)
	defer done()

	names := []string{"min.insync.replicas", "max.message.bytes", "cleanup.policy", uncleanElections}
	for _, s := range c.cfg.Kafka.TopicConfig {
		names = append(names, s.Name)
	}

	req := kmsg.NewPtrDescribeConfigsRequest()
	for _, t := range all {
		r := kmsg.NewDescribeConfigsRequestResource()
		r.ResourceType = kmsg.ConfigResourceTypeTopic
		r.ResourceName = t.name
		r.ConfigNames = names
		req.Resources = append(req.Resources, r)
	}

	resp, err := req.RequestWith(ctx, c.client)
	if err != nil {
		c.warn("topics", "cannot read the topic configuration: "+err.Error())
		return
	}

	for _, r := range resp.Resources {
		i := slices.IndexFunc(all, func(t topic) bool { return t.name == r.ResourceName })
		if i < 0 || r.ErrorCode != 0 {
			continue
		}

		all[i].configs = make(map[string]string)
		for _, config := range r.Configs {
			if config.Value != nil {
				all[i].configs[config.Name] = *config.Value
			}
		}
	}
}

// writable reports each problem with producing to an existing topic and returns true if there is
// none.
func (c *cluster) writable(t topic) bool {
	good := true
	if t.authorized == math.MinInt32 {
		c.skip("topics", t.name+": ACLs were not checked because the broker does not report them")
		good = false
	}
	if !t.allows(kmsg.ACLOperationWrite) {
		c.fail("topics", fmt.Sprintf("%s: the relay lacks the Write ACL", t.name), c.grant(t.name, "Write", "Read"))
		good = false
	}
	if t.offline > 0 {
		c.fail("topics", fmt.Sprintf("%s: %d partitions have no leader, which blocks their events", t.name, t.offline), do("start the brokers that host them"))
		good = false
	}
	if t.configs == nil {
		c.warn("topics", fmt.Sprintf("%s: cannot read max.message.bytes and min.insync.replicas", t.name), c.grant(t.name, "DescribeConfigs"))
		return false
	}

	durable := c.durable(t)
	c.checkElections(t, c.alter(t.name, uncleanElections, "false"))
	sizeOK := c.sizeOK(t)
	return durable && sizeOK && good
}

// sizeOK checks max.message.bytes against KAFKA_MAX_MESSAGE_BYTES.
func (c *cluster) sizeOK(t topic) bool {
	const (
		check = "message size"
		name  = "max.message.bytes"
	)
	limit := number(t.configs[name])
	ours := int(c.cfg.Kafka.MaxMessageBytes)
	if limit == 0 || limit >= ours || t.name == sink.CheckpointTopic {
		return true
	}

	c.warn(check, fmt.Sprintf("%s has max.message.bytes=%d, but KAFKA_MAX_MESSAGE_BYTES is %d: larger %s", t.name, limit, ours, c.rejectionEffect()),
		c.alter(t.name, name, strconv.Itoa(ours)))
	return false
}

func number(text string) int {
	n, _ := strconv.Atoi(text) // 0 if unknown
	return n
}

// requiredACLs returns the operations needed for a topic that may not exist. Kafka does not reveal a
// topic's existence to an unauthorized user. Read is for audits and checkpoint records.
func (c *cluster) requiredACLs() []string {
	operations := []string{"Write", "Read", "Describe", "DescribeConfigs"}
	if c.cfg.Kafka.TopicCreate {
		operations = append(operations, "Create")
	}
	return operations
}

func (c *cluster) servers() string { return strings.Join(c.cfg.Kafka.Brokers, ",") }

// alter returns the command that changes a topic setting.
func (c *cluster) alter(topic, name, value string) Step {
	if strings.Contains(value, ",") { // the tool's syntax for a list
		value = "[" + value + "]"
	}
	return shell("kafka-configs.sh --bootstrap-server %s --alter --entity-type topics --entity-name %s --add-config %s=%s",
		c.servers(), topic, name, printer.ShellWord(value))
}

// grant returns the command that allows operations on a topic.
func (c *cluster) grant(topic string, operations ...string) Step {
	return c.allow("--topic "+topic, operations...)
}

func (c *cluster) allow(resource string, operations ...string) Step {
	return shell("%s", cli.AllowCommand(c.cfg.Kafka, resource, operations...))
}

// topicSettings warns if an existing topic lacks what the KAFKA_TOPIC_* settings ask for. The usual cause is a
// consumer that has subscribed before the first event, so that the broker has created the topic with its defaults.
func (c *cluster) topicSettings(t topic) {
	if t.name == sink.CheckpointTopic || t.partitions == 0 {
		return
	}

	var lacks []string
	var fix []Step
	if want := int(c.cfg.Kafka.TopicPartitions); t.partitions < want {
		lacks = append(lacks, fmt.Sprintf("KAFKA_TOPIC_PARTITIONS=%d (it has %d)", want, t.partitions))
		fix = append(fix, do("add partitions only if keys may move, which breaks their order and makes tombstones miss the old values:"),
			shell("kafka-topics.sh --bootstrap-server %s --alter --topic %s --partitions %d", c.servers(), t.name, want))
	}

	if want := int(c.cfg.Kafka.TopicReplicationFactor); t.replicas < want {
		lacks = append(lacks, fmt.Sprintf("KAFKA_TOPIC_REPLICATION_FACTOR=%d (it has %d)", want, t.replicas))
		fix = append(fix, do("increase it to %s (kafka-reassign-partitions.sh)", printer.Count(want, "replica")))
	}

	var changes []Step
	for _, s := range c.cfg.Kafka.TopicConfig {
		if t.name == c.deadLetterTopic && s.Name == "cleanup.policy" {
			continue
		}
		if has, reported := t.configs[s.Name]; reported && canonicalValue(has) != canonicalValue(s.Value) {
			lacks = append(lacks, fmt.Sprintf("%s=%s (it has %s)", s.Name, s.Value, has))
			changes = append(changes, c.alter(t.name, s.Name, s.Value))
		}
	}

	if len(changes) > 0 {
		fix = append(fix, do("unless the difference is intended, apply KAFKA_TOPIC_CONFIG; compaction or a shorter retention deletes records:"))
	}

	if len(lacks) > 0 {
		text := fmt.Sprintf("%s lacks %s: the relay applies its settings only to topics that it creates", t.name, strings.Join(lacks, ", "))
		c.warn("topic config", text, append(fix, changes...)...)
	}
}

// canonicalValue returns the same text for values that a broker treats alike, such as "compact,delete" and "delete, compact".
func canonicalValue(value string) string {
	if n, err := strconv.ParseFloat(value, 64); err == nil {
		return strconv.FormatFloat(n, 'g', -1, 64)
	}
	items := strings.FieldsFunc(strings.ToLower(value), func(r rune) bool { return r == ',' || r == ' ' })
	slices.Sort(items)
	return strings.Join(items, ",")
}
