package guess

import "slices"

// rejectUniqueKey unmaps a key column that probably identifies the event: one that is unique, or
// named event_key in a table with an aggregate id. A different key per event gives no ordering.
func (w *guesser) rejectUniqueKey() {
	column := w.roles[PartitionKey].column
	if _, fixed := w.library.roles[PartitionKey]; fixed || column == "" {
		return
	}
	if !w.table.unique(column) && !(normalise(column) == "eventkey" && w.has(AggregateID)) {
		return
	}
	w.unassign(PartitionKey, "could also be the key")
}

// mapStream uses an event store's stream as the aggregate id, if a unique index pairs it with a
// version number.
func (w *guesser) mapStream() {
	if w.has(AggregateID) || w.has(PartitionKey) {
		return
	}
	for _, name := range []string{"stream", "streamname", "streamkey"} {
		c, ok := w.table.lookup(name)
		if !ok || w.isMapped(c.Name) || !c.fitsKey() {
			continue
		}
		for _, i := range w.table.Indexes {
			if i.Unique && len(i.Columns) == 2 && slices.ContainsFunc(i.Columns, func(other string) bool {
				n, _ := w.table.column(other)
				return other != c.Name && n.is(integer)
			}) && slices.Contains(i.Columns, c.Name) {
				w.assign(AggregateID, c.Name, "", "events are numbered per stream")
				return
			}
		}
	}
}
