package state

import (
	"cmp"
	"maps"
	"strings"

	"walrelay/internal/rowstatus"
	"walrelay/outbox/identity"
	"walrelay/postgres/table"
)

// Releases up to 0.16.0 store no table.Profile, but some of its values in other fields. This file derives one from those.

// Unrecorded stands for the value of a variable of which such a release has stored only the name.
const Unrecorded = "(unrecorded)"

// isNew reports whether Origin.Variables omits a name even while the variable is set.
func isNew(name string) bool {
	return name == "OUTBOX_PUBLISHED" || name == "KAFKA_TOPIC_CONFIG" || name == "ROUTER_SERVICE" || strings.HasPrefix(name, "RELAY_")
}

// Convert derives the current profile from what an earlier release has stored. What that does not show is assumed to be as in own.
func (s *Settings) Convert(own table.Choices) {
	if n := len(s.Earlier); !s.Changes.Topics.IsZero() && (n == 0 || s.Changes.Topics.After(s.Earlier[n-1].Until)) {
		s.Earlier = append(s.Earlier, Period{Profile: s.Current, Until: s.Changes.Topics, Final: true})
	}

	p := table.Profile{Variables: make(map[string]string), Service: cmp.Or(s.Origin.Service, s.Naming.Service, own.Service)}
	for name := range own.Variables {
		if s.Origin == (Origin{}) || isNew(name) {
			p.Variables[name] = own.Value(name)
		}
	}
	for name := range strings.FieldsFuncSeq(s.Origin.Variables, func(r rune) bool { return r == ',' }) {
		p.Variables[name] = cmp.Or(own.Value(name), Unrecorded)
	}

	maps.Copy(p.Variables, s.releasedValues(own))
	maps.DeleteFunc(p.Variables, func(name, value string) bool { return value == "" || value == own.Defaults[name] })
	if p.Variables["ROUTER_TOPIC"] == identity.DefaultTopic(identity.Format(s.Routing.Format)) {
		delete(p.Variables, "ROUTER_TOPIC")
	}

	s.Current = p
}

// releasedValues returns the values that an earlier release has stored. "" stands for the default.
func (s *Settings) releasedValues(own table.Choices) map[string]string {
	values := map[string]string{"ROUTER_SERVICE": ""}
	if s.Origin.ServiceSet {
		values["ROUTER_SERVICE"] = s.Origin.Service
	}
	if s.Delivery != "" {
		values["RELAY_DELIVERY"] = s.Delivery
		values["RELAY_AFTER_PUBLISH"] = s.AfterPublish
	}
	if s.MarkColumn != "" {
		values["OUTBOX_COLUMN_PUBLISHED_AT"] = s.MarkColumn
		values["OUTBOX_PENDING"] = ""
	}
	if s.Pending != s.MarkColumn {
		values["OUTBOX_PENDING"] = rowstatus.Respell(s.Pending)
	}

	if columns := strings.Fields(s.Origin.TopicColumns); len(columns) == 3 {
		values["OUTBOX_COLUMN_TOPIC"] = columns[0]
		values["OUTBOX_COLUMN_AGGREGATE_TYPE"] = columns[1]
		values["OUTBOX_COLUMN_EVENT_TYPE"] = columns[2]
	}

	r := s.Routing
	if r == (Routing{}) {
		return values
	}

	maps.Copy(values, map[string]string{
		"ROUTER_TOPIC": r.Topic, "ROUTER_TOPIC_MAP": r.TopicMap, "ROUTER_TOPIC_REGEX": r.TopicRegex, "ROUTER_TOPIC_RENAME": r.TopicRename,
		"OUTBOX_COLUMN_AGGREGATE_ID": r.AggregateID, "OUTBOX_COLUMN_PARTITION_KEY": r.PartitionKey,
		"ROUTER_KEY_CONVERTER": r.KeyConverter, "ROUTER_FORMAT": r.Format, "KAFKA_PARTITIONER": r.Partitioner,
	})
	values["ROUTER_SCHEMA_REGISTRY_URL"] = ""
	if r.Registry {
		values["ROUTER_SCHEMA_REGISTRY_URL"] = cmp.Or(own.Value("ROUTER_SCHEMA_REGISTRY_URL"), Unrecorded)
	}
	return values
}
