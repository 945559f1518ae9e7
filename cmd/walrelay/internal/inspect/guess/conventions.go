package guess

import (
	"slices"
	"strings"
)

const ignoredByDebezium = "Debezium ignores it"

// isDebezium reports whether the table has the exact default columns of Debezium's outbox event
// router. Other spellings, such as aggregate_type, are just as common with polling workers.
func (w *guesser) isDebezium() bool {
	return !slices.ContainsFunc([]string{"id", "aggregatetype", "aggregateid", "payload"}, func(name string) bool {
		_, ok := w.table.column(name)
		return !ok
	})
}

// applyDebeziumDefaults unmaps the columns that Debezium ignores. They are application data, and
// mapping them would filter rows or change the ids, keys and topics that consumers see.
func (w *guesser) applyDebeziumDefaults() {
	if !w.isDebezium() {
		return
	}
	for _, r := range []Role{EventID, Headers, Topic, PartitionKey, PublishedAt} {
		column := w.roles[r].column
		// Leave published_at mapped: users add it to a Debezium table for RELAY_AFTER_PUBLISH=mark.
		if column == "" || column == "id" || column == PublishedAt.Default() {
			continue
		}
		w.unassign(r, ignoredByDebezium)
		w.warn("%s is not mapped, because Debezium ignores it by default. To use it, set OUTBOX_COLUMN_%s=%[1]s.", column, r)
	}
	if !w.isMapped("id") {
		w.assign(EventID, "id", "", "Debezium's default")
	}
}

// defaultExternalizer is the listener id under which Spring Modulith externalises events.
const defaultExternalizer = "org.springframework.modulith.events.support.DelegatingEventExternalizer.externalize(java.lang.Object)"

// listenerFilter selects the externaliser's rows in a Spring Modulith table. It is required even if
// the table is empty: marking another listener's row would cancel that listener's work.
func (w *guesser) listenerFilter() (all []Condition) {
	if !w.library.listeners {
		return nil
	}
	c, _ := w.table.lookup("listenerid")
	w.findings[c.Name].Roles, w.findings[c.Name].Evidence = "state", "selects the externaliser's rows"
	w.result.StateColumns = append(w.result.StateColumns, c.Name)
	for _, v := range c.samples() {
		if one := (Condition{c.Name, v}); strings.Contains(v, "EventExternalizer") && !slices.Contains(all, one) {
			all = append(all, one)
		}
	}
	if all == nil {
		w.warn("No row of the externaliser was found, so its default %s is assumed. Run inspect again once such a row exists.", c.Name)
		all = []Condition{{c.Name, defaultExternalizer}}
	}
	return all
}

func (w *guesser) isWatermillForwarder() bool {
	c := w.columnFor(Payload)
	return w.library.name == "Watermill" && (strings.Contains(normalise(w.table.Name.Name), "forwarder") ||
		slices.ContainsFunc(c.samples(), func(v string) bool {
			v = c.readable(v)
			return strings.Contains(v, `"destination_topic"`) && strings.Contains(v, `"payload"`)
		}))
}
