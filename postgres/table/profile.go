package table

import (
	"cmp"
	"slices"
	"strings"

	"walrelay/outbox/identity"
)

// Masked replaces a part of a value in a Profile that could be a credential.
const Masked = "***"

// Profile holds the settings that decide which rows are sent, where, and in which form. A leader stores it, so it must
// hold no credential.
type Profile struct {
	// Variables has the values that are not the default, as they were typed. It is nil if the settings are unknown.
	Variables map[string]string `json:"variables"`
	Service   string            `json:"service"` // the effective ROUTER_SERVICE, even if no topic contains it

	// Schema and Table replace {schema} and {table} in the values of a pipeline. They are empty for a single relay.
	Schema string `json:"schema,omitempty"`
	Table  string `json:"table,omitempty"`
}

// Value returns the value of a variable in a form that can be compared, or "" for the default.
func (p Profile) Value(name string) string {
	value := p.Variables[name]
	if p.Schema != "" {
		value = strings.ReplaceAll(strings.ReplaceAll(value, "{schema}", p.Schema), "{table}", p.Table)
	}

	switch name {
	case "ROUTER_SERVICE":
		return p.Service
	case "ROUTER_TOPIC":
		return cmp.Or(value, identity.DefaultTopic(identity.Format(p.Variables["ROUTER_FORMAT"])))
	case "ROUTER_TOPIC_MAP":
		entries := strings.Split(strings.Join(strings.Fields(value), ""), ",")
		slices.Sort(entries)
		return strings.Trim(strings.Join(entries, ","), ",")
	}
	return value
}

// Topic returns the topic template with the service filled in.
func (p Profile) Topic() string {
	return strings.ReplaceAll(p.Value("ROUTER_TOPIC"), "{service}", p.Service)
}

// MappedTopics returns the topics that ROUTER_TOPIC_MAP names.
func (p Profile) MappedTopics() (topics []string) {
	for entry := range strings.SplitSeq(p.Value("ROUTER_TOPIC_MAP"), ",") {
		if _, topic, found := strings.Cut(entry, "="); found {
			topics = append(topics, topic)
		}
	}
	return topics
}

// TopicVariables returns the variables that, with the service, choose a row's topic.
func TopicVariables() []string {
	return []string{
		"ROUTER_TOPIC", "ROUTER_TOPIC_MAP", "ROUTER_TOPIC_REGEX", "ROUTER_TOPIC_RENAME",
		"OUTBOX_COLUMN_TOPIC", "OUTBOX_COLUMN_AGGREGATE_TYPE", "OUTBOX_COLUMN_EVENT_TYPE",
	}
}

// SameTopics reports whether both profiles are known, and send each event to the same topic in the same format.
func (p Profile) SameTopics(other Profile) bool {
	for _, name := range append(TopicVariables(), "ROUTER_FORMAT") {
		if name != "ROUTER_TOPIC" && p.Value(name) != other.Value(name) {
			return false
		}
	}
	return p.Variables != nil && other.Variables != nil && p.Topic() == other.Topic()
}

// Choices are a relay's Profile, and what else the gate must know about its settings.
type Choices struct {
	Profile
	Defaults map[string]string // by variable; shared and read-only
	Explicit []string          // the variables that are not lost: they are set, if only to their default, or have no effect
	Accept   []string          // RELAY_ACCEPT
	Brokers  []string          // KAFKA_BROKERS
	Allows   func(string) bool // whether ROUTER_TOPIC_ALLOW permits a topic

	TypeIsTopic func(string) bool // whether an aggregate type is used as the topic
}
