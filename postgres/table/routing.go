package table

import "strings"

// Routing holds the effective settings that decide where a record goes and what it looks like. A leader stores it,
// so it must hold no URL and no secret.
type Routing struct {
	Cluster string `json:"cluster,omitempty"` // Kafka's cluster id; empty if it is unknown

	Topic       string `json:"topic"`
	TopicMap    string `json:"topic_map,omitempty"`
	TopicRegex  string `json:"topic_regex,omitempty"`
	TopicRename string `json:"topic_rename,omitempty"`

	AggregateID  string `json:"aggregate_id"`            // a column, which the table need not have
	PartitionKey string `json:"partition_key,omitempty"` // likewise; empty in the Debezium format
	KeyConverter string `json:"key_converter,omitempty"` // empty in the other formats

	Format      string `json:"format"`
	Partitioner string `json:"partitioner"`
	Registry    bool   `json:"registry,omitempty"` // a schema registry is used
}

// MappedTopics returns the topics that TopicMap names.
func (r Routing) MappedTopics() (topics []string) {
	for entry := range strings.SplitSeq(r.TopicMap, ",") {
		if _, topic, found := strings.Cut(entry, "="); found {
			topics = append(topics, topic)
		}
	}
	return topics
}

// Choices tell the gate which of the settings that shape records the user has made.
type Choices struct {
	Custom   map[string]string // by variable, the values that are not the default; "set" stands for a secret
	Explicit []string          // the variables that are set, even if only to their default
	Accept   []string          // RELAY_ACCEPT
	Brokers  []string          // KAFKA_BROKERS
	Service  string            // the effective ROUTER_SERVICE, even if no topic contains it
	Allows   func(string) bool // whether ROUTER_TOPIC_ALLOW permits a topic
}
