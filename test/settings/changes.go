package settings

// Outcome is what happens if a relay starts with another value than the one that is stored.
type Outcome string

const (
	Harmless Outcome = "harmless" // the stored value does not affect the next relay
	Handled  Outcome = "handled"  // the relay adapts what is stored
	Reported Outcome = "reported" // the relay logs a warning, and does nothing else
	Refused  Outcome = "refused"  // the relay publishes nothing and names the fix
)

// Stored is a setting whose value, or something derived from it, outlives the process.
type Stored struct {
	Name string
	In   string
	// Outcomes has several entries if the outcome depends on the values. test/integration/upgrades
	// fails unless it exercises each of them, and TestDifferences does so for Reported.
	Outcomes []Outcome
}

const (
	routes  = "the topic and key of each dead letter"
	routing = "the variables in walrelay_state, of which a new value only causes a warning"
)

// AllStored returns the stored settings. docs/reference/configuration.md lists them for users.
func AllStored() []Stored {
	type is = []Outcome
	return []Stored{
		{"RELAY_MODE", "the phase in walrelay_state", is{Handled}},
		{"RELAY_DELIVERY", "the settings in walrelay_state, and the checkpoint record", is{Harmless}},
		{"RELAY_AFTER_PUBLISH", "the settings in walrelay_state, and the outbox's rows", is{Harmless, Handled, Refused}},
		{"RELAY_ON_POISON", "waiting dead letters", is{Refused}},
		{"RELAY_KEEP_DEAD_LETTERS", "waiting dead letters", is{Refused}},
		{"RELAY_DEAD_LETTER_TOPIC", "which dead letters have been copied", is{Harmless}},
		{"RELAY_EXISTING_ROWS", "the phase in walrelay_state, which shows that it has been applied", is{Harmless}},
		{"RELAY_SHARDS", "the sharding record, and the names of slots and publications", is{Refused}},

		{"OUTBOX_TABLE", "the key of walrelay_state, the publication and the checkpoint record", is{Handled, Refused}},
		{"OUTBOX_COLUMN_ID", "the identity of rows in dead letters and the checkpoint record", is{Refused}},
		{"OUTBOX_COLUMN_EVENT_ID", "the identity of rows in dead letters and the checkpoint record", is{Refused}},
		{"OUTBOX_COLUMN_PUBLISHED_AT", "the settings in walrelay_state, and the outbox's rows", is{Refused}},
		{"OUTBOX_PENDING", "the settings in walrelay_state, and the outbox's rows", is{Refused}},
		{"OUTBOX_COLUMN_AGGREGATE_TYPE", routes, is{Handled}},
		{"OUTBOX_COLUMN_AGGREGATE_ID", routes + ", the sharding record, and " + routing, is{Handled, Refused}},
		{"OUTBOX_COLUMN_EVENT_TYPE", routes, is{Handled}},
		{"OUTBOX_COLUMN_TOPIC", routes, is{Handled}},
		{"OUTBOX_COLUMN_PARTITION_KEY", routes + ", the sharding record, and " + routing, is{Handled, Refused}},

		{"REPLICATION_SLOT", "the slot record and the progress in walrelay_state", is{Handled, Refused}},
		{"REPLICATION_PUBLICATION", "the publication record, the progress and the checkpoint record", is{Handled, Refused}},
		{"REPLICATION_FAILOVER", "the slot", is{Harmless}},
		{"REPLICATION_MESSAGE_PREFIX", "walrelay_state and outbox_emit", is{Refused}},
		{"POLLING_NOTIFY_CHANNEL", "the NOTIFY trigger", is{Harmless}},

		{"ROUTER_SERVICE", routes + ", and the settings in walrelay_state", is{Handled}},
		{"ROUTER_TOPIC", routes + ", and " + routing, is{Handled}},
		{"ROUTER_TOPIC_MAP", routes + ", and " + routing, is{Handled}},
		{"ROUTER_FORMAT", routes + ", and " + routing, is{Handled}},
		{"ROUTER_TOPIC_REGEX", routes + ", and " + routing, is{Handled}},
		{"ROUTER_TOPIC_RENAME", routes + ", and " + routing, is{Handled}},
		{"ROUTER_KEY_CONVERTER", routing, is{Reported}},
		{"ROUTER_SCHEMA_REGISTRY_URL", routing, is{Reported}},

		{"KAFKA_BROKERS", routing, is{Reported}},
		{"KAFKA_PARTITIONER", routing, is{Reported}},
		{"KAFKA_TOPIC_PARTITIONS", "the topics that the relay has created", is{Harmless}},
		{"KAFKA_TOPIC_REPLICATION_FACTOR", "the topics that the relay has created", is{Harmless}},
		{"KAFKA_TOPIC_CONFIG", "the topics that the relay has created", is{Harmless}},
		{"KAFKA_TRANSACTIONAL_ID", "the transactional id, which is the key of the checkpoint record", is{Harmless}},

		{"OUTBOX_TABLES", "the comment on each publication", is{Handled}},
	}
}
