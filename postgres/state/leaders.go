package state

import (
	"reflect"
	"slices"
	"time"

	"walrelay/postgres/table"
)

// maxPeriods limits Leaders.Earlier, which every session reads.
const maxPeriods = 50

// Leaders is what the gate knows about the leaders of a table or shard. It must hold no credential.
type Leaders struct {
	Current table.Profile `json:"current,omitzero"`  // of the last leader, or of a later walrelay accept
	Earlier []Period      `json:"earlier,omitempty"` // oldest first

	Routing Routing `json:"routing,omitzero"` // zero if the last leader has not stored it; see owners
	Origin  Origin  `json:"origin,omitzero"`  // likewise
	Changes Changes `json:"changes,omitzero"`
}

// Period is a profile that has been replaced. It began when the previous one ended.
type Period struct {
	table.Profile
	Until time.Time `json:"until"`           // by the server's clock
	Final bool      `json:"final,omitempty"` // no rollback leads to it or an earlier one, as after an accepted change
}

// Routing records the last leader's Kafka cluster.
type Routing struct {
	Cluster string `json:"cluster,omitempty"` // its id; empty if it is unknown
	Present bool   `json:"present,omitempty"` // keeps the object stored without an id, because SettingsStore.ReplaceCluster cannot add it

	// Only earlier releases write these; see released.go.
	Topic        string `json:"topic,omitempty"`
	TopicMap     string `json:"topic_map,omitempty"`
	TopicRegex   string `json:"topic_regex,omitempty"`
	TopicRename  string `json:"topic_rename,omitempty"`
	AggregateID  string `json:"aggregate_id,omitempty"`
	PartitionKey string `json:"partition_key,omitempty"`
	KeyConverter string `json:"key_converter,omitempty"`
	Format       string `json:"format,omitempty"`
	Partitioner  string `json:"partitioner,omitempty"`
	Registry     bool   `json:"registry,omitempty"`
}

// Origin records where the last leader ran. Lists are sorted and comma-separated. Releases up to 0.15.0 store none.
type Origin struct {
	Brokers  string `json:"brokers"`
	Hosts    string `json:"hosts"` // of DATABASE_URL, without ports
	Database string `json:"database"`
	Table    string `json:"table"`
	Instance string `json:"instance"` // the server's start time and the database's OID

	// Only earlier releases write these; see released.go.
	Variables    string `json:"variables,omitempty"`
	Service      string `json:"service,omitempty"`
	ServiceSet   bool   `json:"service_set,omitempty"`
	TopicColumns string `json:"topic_columns,omitempty"`
}

// Changes records the deliberate changes of the settings, by the server's clock. Releases up to 0.15.0 store none.
type Changes struct {
	Topics    time.Time `json:"topics,omitzero"`     // when a leader last began with other topics or another format
	Accepted  time.Time `json:"accepted,omitzero"`   // when walrelay accept last stored settings
	Announced bool      `json:"announced,omitempty"` // walrelay accept has set Topics, and the next leader sets it again
}

// Replace makes p the current profile. now is the server's time, and final is Period.Final.
func (l *Leaders) Replace(p table.Profile, now time.Time, final bool) {
	l.Earlier = slices.Clone(l.Earlier)
	if n := len(l.Earlier); l.Changes.Announced && n > 0 { // the previous leader may have published until now
		l.Earlier[n-1].Until = now
		l.Changes.Topics = now
	}
	l.Changes.Announced = false

	if l.Current.Variables != nil && !reflect.DeepEqual(l.Current, p) {
		l.Earlier = append(l.Earlier, Period{Profile: l.Current, Until: now, Final: final})
		l.Earlier = l.Earlier[max(0, len(l.Earlier)-maxPeriods):]
		if !l.Current.SameTopics(p) {
			l.Changes.Topics = now
		}
	}
	l.Current = p
}

// Span is a period by the server's clock. From is zero if it has no known start, and Until if it has not ended.
type Span struct{ From, Until time.Time }

// Spans are periods in no particular order, which may overlap.
type Spans []Span

// Overlap reports whether a span includes any time between from and to.
func (all Spans) Overlap(from, to time.Time) bool {
	return slices.ContainsFunc(all, func(s Span) bool { return !to.Before(s.From) && (s.Until.IsZero() || !from.After(s.Until)) })
}

// Era is a period in which the leaders of a shard had the same settings.
type Era struct {
	table.Profile
	Span
}

// Eras are in no particular order. Those of different shards overlap.
type Eras []Era

// ErasOf returns the eras of all shards.
func ErasOf(shards []Record) (eras Eras) {
	for _, r := range shards {
		var from time.Time
		for i, p := range r.Earlier {
			span := Span{From: from, Until: p.Until}
			if r.Changes.Announced && i == len(r.Earlier)-1 {
				span.Until = r.Now
			}
			eras = append(eras, Era{p.Profile, span})
			from = p.Until
		}

		if r.Current.Variables != nil {
			eras = append(eras, Era{r.Current, Span{From: from}})
		}
	}
	return eras
}

// OtherTopics returns the periods in which a leader had other topics or another format than own.
func (all Eras) OtherTopics(own table.Profile) (spans Spans) {
	for _, era := range all {
		if !own.SameTopics(era.Profile) {
			spans = append(spans, era.Span)
		}
	}
	return spans
}
