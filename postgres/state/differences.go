package state

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"walrelay/decoder"
	"walrelay/internal/plain"
	"walrelay/internal/rowstatus"
	"walrelay/postgres/table"
)

// ClusterVariable is the Variable of a Difference in the Kafka cluster. Its values are cluster ids.
const ClusterVariable = "KAFKA_BROKERS"

// Difference is a variable whose effective value is not the one that a leader has stored.
type Difference struct {
	Variable, Own, Stored string
	Text, Fix             string // optional; they replace the usual description and correction
}

// Differences is the result of Compare or Decide.
type Differences []Difference

// Compare returns the settings in which this outbox, with the given cluster id, differs from a leader's. A value that is
// not stored or not known is no difference. The outbox must come from setup.Routed.
func (t Table) Compare(last Settings, info table.Info, cluster string) (d Differences) {
	compare := func(variable, own, stored string) {
		if own != stored {
			d = append(d, Difference{Variable: variable, Own: own, Stored: stored})
		}
	}
	compareKnown := func(variable, own, stored string) {
		if own != "" && stored != "" {
			compare(variable, own, stored)
		}
	}
	compareColumn := func(variable, own, stored string) {
		if hasColumn(info, own) || hasColumn(info, stored) {
			compareKnown(variable, own, stored)
		}
	}

	own, stored := t.outbox.Routing, last.Routing
	compareKnown(ClusterVariable, cluster, stored.Cluster)
	if template(own, t.outbox.Service) != template(stored, last.Service) {
		compareKnown(ServiceVariable, t.outbox.Service, last.Service)
		compareKnown("ROUTER_TOPIC", own.Topic, stored.Topic)
	}

	if pending := SelectionOf(t.outbox, info).Pending; t.outbox.Pending == "" && last.Pending == last.MarkColumn {
		compareKnown("OUTBOX_COLUMN_PUBLISHED_AT", pending, last.Pending)
	} else if !rowstatus.Equal(pending, last.Pending) {
		compareKnown("OUTBOX_PENDING", pending, last.Pending)
	}
	if stored == (table.Routing{}) {
		return d
	}

	compare("ROUTER_TOPIC_MAP", own.TopicMap, stored.TopicMap)
	compare("ROUTER_TOPIC_REGEX", own.TopicRegex, stored.TopicRegex)
	compare("ROUTER_TOPIC_RENAME", own.TopicRename, stored.TopicRename)
	compareColumn("OUTBOX_COLUMN_AGGREGATE_ID", own.AggregateID, stored.AggregateID)
	compareColumn("OUTBOX_COLUMN_PARTITION_KEY", own.PartitionKey, stored.PartitionKey)
	compareKnown("ROUTER_KEY_CONVERTER", own.KeyConverter, stored.KeyConverter)
	compare("ROUTER_FORMAT", own.Format, stored.Format)
	compare("KAFKA_PARTITIONER", own.Partitioner, stored.Partitioner)

	isSet := map[bool]string{true: "set"}
	compare("ROUTER_SCHEMA_REGISTRY_URL", isSet[own.Registry], isSet[stored.Registry])
	return d
}

func hasColumn(info table.Info, name string) bool {
	at, _ := decoder.Locate(info.Columns, name)
	return at >= 0
}

// Has reports whether the variable differs.
func (d Differences) Has(variable string) bool {
	_, found := d.find(variable)
	return found
}

// Names returns the variables in the syntax of RELAY_ACCEPT.
func (d Differences) Names() string {
	var names []string
	for _, one := range d {
		names = append(names, one.Variable)
	}
	return joinSorted(names)
}

func (d Differences) find(variable string) (Difference, bool) {
	i := slices.IndexFunc(d, func(one Difference) bool { return one.Variable == variable })
	if i < 0 {
		return Difference{}, false
	}
	return d[i], true
}

// String names each variable with its own value, and then with the stored one.
func (d Differences) String() string {
	var parts []string
	for _, one := range d {
		if one.Text != "" {
			parts = append(parts, one.Text)
			continue
		}

		name := one.Variable
		if name == ClusterVariable {
			name = "the cluster id of " + name
		}
		parts = append(parts, fmt.Sprintf("%s is %s instead of %s", name, cmp.Or(plain.Quote(one.Own), "unset"), cmp.Or(plain.Quote(one.Stored), "unset")))
	}
	return strings.Join(parts, "; ")
}

// Correction says how to remove the differences that Decide has found.
func (d Differences) Correction() string {
	var parts []string
	for _, one := range d {
		switch {
		case one.Fix != "":
			parts = append(parts, one.Fix)
		case one.Variable == ClusterVariable:
			parts = append(parts, "correct KAFKA_BROKERS or DATABASE_URL")
		case one.Variable == DatabaseVariable:
			parts = append(parts, "give a copy its own KAFKA_BROKERS or topics")
		case one.Variable == ServiceVariable:
			parts = append(parts, "set ROUTER_SERVICE="+plain.Quote(one.Stored)+", or give each service its own OUTBOX_TABLE")
		case one.Own == "":
			parts = append(parts, "set "+one.Variable+" again")
		default:
			parts = append(parts, "unset "+one.Variable)
		}
	}
	return strings.Join(parts, ", and ")
}
