package doctor

import (
	"fmt"
	"slices"
	"strconv"
	"strings"

	"walrelay/cmd/walrelay/internal/printer"
	"walrelay/sink"
)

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
