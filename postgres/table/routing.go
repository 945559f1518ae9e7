package table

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
