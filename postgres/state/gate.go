package state

import (
	"cmp"
	"fmt"
	"net"
	"slices"
	"strings"
	"time"

	"walrelay/checkpoint"
	"walrelay/internal/rowstatus"
	"walrelay/outbox/identity"
	"walrelay/postgres"
	"walrelay/postgres/table"
)

// The gate keeps a relay from publishing if its settings would send the table's events elsewhere by mistake.
// docs/operate/changing-settings.md states the rules. This file does no I/O.

// The variables under which Decide reports another service or database name, and a copy of the database.
const (
	ServiceVariable  = "ROUTER_SERVICE"
	DatabaseVariable = "DATABASE_URL"
)

// Facts are what Decide knows besides the settings.
type Facts struct {
	Cluster     string // the id of the relay's Kafka cluster, or "" if it is unknown
	DatabaseOID uint32
	NamedTopic  string // in a copy of the database, an allowed topic that a recent row names in its topic column
	Seen        Seen

	// Strict disables the exemptions and RELAY_ACCEPT, because walrelay accept cannot know what a waiting relay has seen.
	Strict bool
}

// Seen is what a process remembers of the stored settings. The zero value is that of a new process.
type Seen struct {
	Any      bool
	Cluster  string    // a stored cluster id that it has found at its own KAFKA_BROKERS
	Led      string    // a stored cluster id whose leader was running while this relay could not confirm that id
	Database string    // the stored address of a server that it has found at its own DATABASE_URL
	Accepted time.Time // the last walrelay accept that it agrees with, or that preceded it
}

// Observe adds a reading of the stored settings to f.Seen. led is whether another relay is the leader.
func (t Table) Observe(last Record, info table.Info, f Facts, led bool) Seen {
	seen := f.Seen
	own := t.origin(info, f.DatabaseOID)
	if !seen.Any {
		seen.Any = true
		seen.Accepted = last.Changes.Accepted
	}
	if own.Instance == last.Origin.Instance {
		seen.Database = last.Origin.address()
	}

	switch {
	case f.Cluster == last.Routing.Cluster:
		seen.Cluster = f.Cluster
		seen.Led = ""
	case led && (f.Cluster != "" || own.Brokers != last.Origin.Brokers):
		seen.Led = last.Routing.Cluster
	}
	return seen
}

// Decide returns the differences for which a relay must wait. The outbox must come from setup.Routed.
func (t Table) Decide(last Record, info table.Info, f Facts) Differences {
	o := t.outbox
	own := t.Succeed(last, info, f)
	changed := t.Compare(last.Settings, info, "")
	superseded := f.Strict || f.Seen.Any && last.Changes.Accepted.After(f.Seen.Accepted)
	d := t.lostVariables(last.Settings, info, changed)

	// A copy of a schema is a new tenant. Settings without an Origin show only whether the table has moved, as it also
	// has in a restore, so topics that differ only by a lost ROUTER_TOPIC are not a copy's own.
	cloned := isClone(last.Origin, own.Origin, f.Seen)
	copied := cloned || last.Moved && last.Origin.Table != own.Origin.Table
	lostTopic := last.Origin == (Origin{}) && d.Has("ROUTER_TOPIC") && (!o.ServiceSet || own.Service == last.Service)
	ownTopics := hasOwnTopics(last.Settings, own) && !lostTopic
	ownCluster := hasOwnCluster(last.Settings, own, f.Cluster)
	separate := copied && (ownTopics || ownCluster)
	exempt := separate && !f.Strict && !slices.Contains(o.Choices.Accept, DatabaseVariable)

	renamed := last.renamedDatabase(o)
	if exempt { // no copy may publish the rows that its original leaves alone
		d = slices.DeleteFunc(d, func(one Difference) bool { return one.Variable != "OUTBOX_PENDING" })
	} else {
		d = append(otherCluster(last.Settings, own, f, superseded), d...)
		if len(renamed) == 0 {
			d = append(d, otherService(last.Settings, own, o.ServiceSet)...)
		}
		if superseded {
			d = append(d, t.addedVariables(last.Settings, own, changed)...)
		}
	}

	d = append(d, renamed...)
	if cloned && !separate {
		d = append(d, Difference{Variable: DatabaseVariable, Text: fmt.Sprintf(
			"DATABASE_URL leads to %s instead of %s, which may be a copy, but has the same Kafka cluster and topics", own.Origin.address(), last.Origin.address())})
	} else if cloned && f.NamedTopic != "" && !ownCluster {
		d = append(d, Difference{Variable: DatabaseVariable, Fix: "give a copy its own KAFKA_BROKERS, or limit it to its own topics with ROUTER_TOPIC_ALLOW",
			Text: fmt.Sprintf("DATABASE_URL leads to %s instead of %s, which may be a copy, but has the same Kafka cluster, and rows that name the topic %q",
				own.Origin.address(), last.Origin.address(), f.NamedTopic)})
	}

	if f.Strict {
		return d
	}
	return slices.DeleteFunc(d, func(one Difference) bool { return slices.Contains(o.Choices.Accept, one.Variable) })
}

// Succeed returns last with the Naming, Selection, Routing, Origin and Changes that this relay stores as the leader.
func (t Table) Succeed(last Record, info table.Info, f Facts) Settings {
	s := last.Settings
	s.Naming = last.NextNaming(t.outbox)
	s.Selection = SelectionOf(t.outbox, info)
	s.Routing = t.outbox.Routing
	s.Routing.Cluster = cmp.Or(f.Cluster, last.Routing.Cluster)
	s.Origin = t.origin(info, f.DatabaseOID)

	if last.Changes.Announced || t.ChangesTopics(last.Settings) {
		s.Changes.Topics = last.Now
	}
	s.Changes.Announced = false
	return s
}

// Accepted returns the settings that walrelay accept stores in place of last.
func (t Table) Accepted(last Record, info table.Info, f Facts) Settings {
	s := t.Succeed(last, info, f)
	s.Changes.Announced = s.Changes.Topics != last.Changes.Topics
	s.Changes.Accepted = last.Now
	return s
}

// ChangesTopics reports whether this outbox is known to use other topics, or another format, than the given settings.
func (t Table) ChangesTopics(last Settings) bool {
	own, stored := t.outbox.Routing, last.Routing
	if stored == (table.Routing{}) {
		return false
	}

	otherColumns := last.Origin.TopicColumns != "" && last.Origin.TopicColumns != t.topicColumns()
	return otherColumns || template(own, t.outbox.Service) != template(stored, last.Service) ||
		own.TopicMap != stored.TopicMap || own.TopicRegex != stored.TopicRegex || own.TopicRename != stored.TopicRename || own.Format != stored.Format
}

func template(r table.Routing, service string) string {
	return strings.ReplaceAll(r.Topic, "{service}", service)
}

func (t Table) topicColumns() string {
	c := t.outbox.Columns
	return c.Topic + " " + c.AggregateType + " " + c.EventType
}

func (t Table) origin(info table.Info, databaseOID uint32) Origin {
	o := t.outbox
	var variables []string
	for name, value := range o.Choices.Custom {
		usual, isColumn := strings.CutPrefix(name, "OUTBOX_COLUMN_")
		if !isColumn || hasColumn(info, value) || hasColumn(info, strings.ToLower(usual)) {
			variables = append(variables, name)
		}
	}

	return Origin{
		Variables:    joinSorted(variables),
		Service:      o.Choices.Service,
		ServiceSet:   o.ServiceSet,
		TopicColumns: t.topicColumns(),
		Brokers:      strings.ToLower(joinSorted(o.Choices.Brokers)),
		Hosts:        joinSorted(hostsOf(postgres.Addresses(&o.Database.Config))),
		Database:     o.DatabaseName(),
		Table:        o.Table.String(),
		Instance:     fmt.Sprintf("%s/%d", info.ServerStart, databaseOID),
	}
}

func joinSorted(list []string) string {
	return strings.Join(slices.Compact(slices.Sorted(slices.Values(list))), ",")
}

func split(list string) []string {
	return strings.FieldsFunc(list, func(r rune) bool { return r == ',' })
}

// hostsOf drops the ports, which change whenever a test container is recreated.
func hostsOf(addresses []string) (hosts []string) {
	for _, address := range addresses {
		if host, _, err := net.SplitHostPort(address); err == nil {
			address = host
		}
		hosts = append(hosts, strings.ToLower(address))
	}
	return hosts
}

func overlap(a, b []string) bool {
	return slices.ContainsFunc(a, func(s string) bool { return slices.Contains(b, s) })
}

func (o Origin) address() string { return o.Hosts + "/" + o.Database }

func (o Origin) sharesBroker(other Origin) bool {
	return overlap(hostsOf(split(o.Brokers)), hostsOf(split(other.Brokers)))
}

// isClone reports whether both the server and its address are new. A restart or a failover changes only the first, and a
// new name only the second.
func isClone(stored, own Origin, seen Seen) bool {
	if stored.Instance == "" || stored.Instance == own.Instance || seen.Database == stored.address() {
		return false
	}
	return stored.Database != own.Database || !overlap(split(stored.Hosts), split(own.Hosts))
}

func hasOwnCluster(last, own Settings, cluster string) bool {
	if last.Routing.Cluster == "" {
		return last.Origin.Brokers != "" && !own.Origin.sharesBroker(last.Origin)
	}
	return cluster != "" && cluster != last.Routing.Cluster
}

// hasOwnTopics is false if ROUTER_TOPIC_MAP still sends some events to a topic of the original.
func hasOwnTopics(last, own Settings) bool {
	if own.Routing.TopicRename != last.Routing.TopicRename {
		return true
	}
	if last.Routing == (table.Routing{}) {
		return own.Service != last.Service
	}
	return template(own.Routing, own.Service) != template(last.Routing, last.Service) && !overlap(own.Routing.MappedTopics(), last.Routing.MappedTopics())
}

// otherCluster reports another cluster id, unless the same address now leads to another cluster. Releases up to 6a666abb store
// no address, so brokers that have not answered count as theirs. Otherwise an upgrade during an outage would have no disk guard.
func otherCluster(last, own Settings, f Facts, superseded bool) Differences {
	stored := last.Routing.Cluster
	if stored == "" || f.Cluster == stored {
		return nil
	}

	sameAddress := (last.Origin.Brokers == "" && f.Cluster == "") || own.Origin.sharesBroker(last.Origin)
	replaced := f.Seen.Cluster == stored || sameAddress && f.Seen.Led != stored
	if replaced && !superseded {
		return nil
	}

	d := Difference{Variable: ClusterVariable, Own: f.Cluster, Stored: stored}
	if f.Cluster == "" {
		d.Text = "KAFKA_BROKERS may lead to another cluster than " + stored + ", and no broker has answered yet"
	}
	return Differences{d}
}

// otherService reports another {service} that comes with other topics, or a lost ROUTER_SERVICE, which also names the source of events.
func otherService(last, own Settings, isSet bool) Differences {
	d := Difference{Variable: ServiceVariable, Own: own.Origin.Service, Stored: cmp.Or(last.Origin.Service, last.Service)}
	if d.Stored == "" || d.Own == d.Stored {
		return nil
	}

	lost := last.Origin.ServiceSet && !isSet
	if last.Routing != (table.Routing{}) && template(own.Routing, own.Service) == template(last.Routing, last.Service) && !lost {
		return nil
	}
	return Differences{d}
}

// storedByValue are the variables whose removal Compare shows to be harmless if it reports no difference.
var storedByValue = []string{
	"ROUTER_TOPIC", "ROUTER_TOPIC_MAP", "ROUTER_TOPIC_REGEX", "ROUTER_TOPIC_RENAME", "ROUTER_KEY_CONVERTER", "ROUTER_FORMAT",
	"ROUTER_SCHEMA_REGISTRY_URL", "OUTBOX_COLUMN_AGGREGATE_ID", "OUTBOX_COLUMN_PARTITION_KEY", "KAFKA_PARTITIONER",
}

// debeziumOnly are the variables that the other formats refuse.
var debeziumOnly = []string{
	"ROUTER_KEY_CONVERTER", "ROUTER_VALUE_CONVERTER", "ROUTER_HEADER_CONVERTER", "ROUTER_ENVELOPE", "ROUTER_EXPAND_JSON", "ROUTER_TOMBSTONE_ON_EMPTY",
	"ROUTER_ENVELOPE_NAMESPACE", "ROUTER_TOPIC_RENAME", "ROUTER_BINARY_HANDLING", "ROUTER_DECIMAL_HANDLING", "ROUTER_TIME_PRECISION", "ROUTER_LEGACY_ENCODING",
}

// lostVariables returns the variables that had another value than their default, and are now unset.
func (t Table) lostVariables(last Settings, info table.Info, changed Differences) (d Differences) {
	leavesKeep := last.Keeps() && t.outbox.AfterPublish != checkpoint.Keep
	for _, name := range last.customVariables() {
		before, differs := changed.find(name)
		if name == "OUTBOX_PENDING" {
			before.Stored = rowstatus.Respell(before.Stored)
		}

		switch {
		case slices.Contains(t.outbox.Choices.Explicit, name):
		case slices.Contains(storedByValue, name) && !differs:
		case slices.Contains(debeziumOnly, name) && changed.Has("ROUTER_FORMAT"): // the format itself is either chosen or lost
		case name == "OUTBOX_COLUMN_PUBLISHED_AT" && leavesKeep && info.HasOwnMarks(t.outbox.Columns.PublishedAt): // migrate mark prints that value
		default:
			d = append(d, Difference{Variable: name, Stored: cmp.Or(before.Stored, "set")})
		}
	}
	return d
}

// addedVariables returns the variables that walrelay accept has removed. A relay that still has them would store them again.
func (t Table) addedVariables(last, own Settings, changed Differences) (d Differences) {
	if last.Origin == (Origin{}) {
		return nil
	}

	for _, name := range own.customVariables() {
		now, differs := changed.find(name)
		if !slices.Contains(last.customVariables(), name) && (differs || !slices.Contains(storedByValue, name)) {
			d = append(d, Difference{Variable: name, Own: cmp.Or(now.Own, "set")})
		}
	}
	return d
}

// customVariables returns Origin.Variables, or those that an earlier release shows by their values.
func (s Settings) customVariables() (names []string) {
	if s.Origin != (Origin{}) {
		return split(s.Origin.Variables)
	}

	r := s.Routing
	for _, v := range []struct{ name, value, usual string }{
		{"KAFKA_PARTITIONER", r.Partitioner, "murmur2"},
		{"OUTBOX_COLUMN_AGGREGATE_ID", r.AggregateID, "aggregate_id"},
		{"OUTBOX_COLUMN_PARTITION_KEY", r.PartitionKey, "partition_key"},
		{"OUTBOX_COLUMN_PUBLISHED_AT", s.MarkColumn, "published_at"},
		{"OUTBOX_PENDING", s.Pending, s.MarkColumn},
		{"ROUTER_FORMAT", r.Format, string(identity.Native)},
		{"ROUTER_KEY_CONVERTER", r.KeyConverter, "string"},
		{"ROUTER_TOPIC", r.Topic, identity.DefaultTopic(identity.Format(r.Format))},
		{"ROUTER_TOPIC_MAP", r.TopicMap, ""},
		{"ROUTER_TOPIC_REGEX", r.TopicRegex, ""},
		{"ROUTER_TOPIC_RENAME", r.TopicRename, ""},
	} {
		if v.value != "" && v.value != v.usual {
			names = append(names, v.name)
		}
	}

	if r.Registry {
		names = append(names, "ROUTER_SCHEMA_REGISTRY_URL")
	}
	return names
}
