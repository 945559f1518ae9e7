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
type Difference struct{ Variable, Own, Stored string }

// Differences is the result of Compare.
type Differences []Difference

// Compare returns the settings in which this outbox, with the given cluster id, differs from a leader's. A value that is
// not stored or not known is no difference. The outbox must come from setup.Routed.
func (t Table) Compare(last Settings, info table.Info, cluster string) (d Differences) {
	compare := func(variable, own, stored string) {
		if own != stored {
			d = append(d, Difference{variable, own, stored})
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
	if strings.ReplaceAll(own.Topic, "{service}", t.outbox.Service) != strings.ReplaceAll(stored.Topic, "{service}", last.Service) {
		compareKnown("ROUTER_SERVICE", t.outbox.Service, last.Service)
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
	return slices.ContainsFunc(d, func(one Difference) bool { return one.Variable == variable })
}

// String names each variable with its own value, and then with the stored one.
func (d Differences) String() string {
	var parts []string
	for _, one := range d {
		name := one.Variable
		if name == ClusterVariable {
			name = "the cluster id of " + name
		}
		parts = append(parts, fmt.Sprintf("%s is %s instead of %s", name, cmp.Or(plain.Quote(one.Own), "unset"), cmp.Or(plain.Quote(one.Stored), "unset")))
	}
	return strings.Join(parts, "; ")
}

// AdviseStandby explains the differences from a leader that is running.
func (t Table) AdviseStandby(d Differences) (warning, remedy string) {
	warning = fmt.Sprintf("the leader of table %s has other settings, and all events follow those of whichever relay is the leader: here, %s", t.outbox.Table, d)
	switch {
	case d.Has(ClusterVariable):
		remedy = "stop the relay that belongs to another environment, or correct its DATABASE_URL or KAFKA_BROKERS; " +
			"to change clusters, follow docs/deploy/kafka.md#moving-to-another-cluster"
	case d.Has("ROUTER_SERVICE"):
		remedy = fmt.Sprintf("give each service its own table, with OUTBOX_TABLE and %s; if both are one service, give them the same settings, "+
			"unless you are changing those", t.outbox.Command("migrate up"))
	default:
		remedy = "give all relays of the table the same settings, unless you are changing those"
	}
	return warning, remedy
}
