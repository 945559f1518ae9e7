package guess

import (
	"cmp"
	"slices"
)

// rejectUniqueKey unmaps a key column that probably identifies the event: one that is unique, or
// named event_key in a table with an aggregate id. A different key per event gives no ordering.
func (g *guesser) rejectUniqueKey() {
	column := g.roles[PartitionKey].column
	if _, fixed := g.library.roles[PartitionKey]; fixed || column == "" {
		return
	}
	if g.table.unique(column) || (normalise(column) == "eventkey" && g.has(AggregateID)) {
		g.unassign(PartitionKey, "could also be the key")
	}
}

// rejectNullAggregateID unmaps a guessed aggregate id that no sampled row has, if another column provides the key.
// Such rows could not be decoded. A column with the default name is no guess.
func (g *guesser) rejectNullAggregateID() {
	c := g.columnFor(AggregateID)
	if _, fixed := g.library.roles[AggregateID]; fixed || c.Name == AggregateID.Default() {
		return
	}
	if len(c.Seen) == 0 || len(c.samples()) > 0 {
		return
	}

	// The sample has the oldest rows, and newer ones may have no other key. A row with a topic needs no aggregate id.
	if g.canBeNull(PartitionKey) || !g.canBeNull(Topic) {
		return
	}

	g.unassign(AggregateID, "is NULL in every sampled row")
}

// mapStream uses an event store's stream as the aggregate id, if a unique index pairs it with a
// version number.
func (g *guesser) mapStream() {
	if g.hasKey() {
		return
	}

	for _, name := range []string{"stream", "streamname", "streamkey"} {
		c, ok := g.table.lookup(name)
		if !ok || g.isMapped(c.Name) || !c.fitsKey() {
			continue
		}

		for _, i := range g.table.Indexes {
			if i.Unique && len(i.Columns) == 2 && slices.ContainsFunc(i.Columns, func(other string) bool {
				n, _ := g.table.column(other)
				return other != c.Name && n.is(integer)
			}) && slices.Contains(i.Columns, c.Name) {
				g.assign(AggregateID, c.Name, "", "events are numbered per stream")
				return
			}
		}
	}
}

func (g *guesser) hasKey() bool { return g.has(AggregateID) || g.has(PartitionKey) }

// canBeNull reports whether the role is unmapped, or lacks a value in a sampled row.
func (g *guesser) canBeNull(r Role) bool {
	p := g.roles[r]
	c := g.columnFor(r)
	if p.fields != "" {
		return len(c.Seen) > 0 && !slices.ContainsFunc(g.fields, func(f jsonField) bool { return f.columnPath == p && f.always })
	}
	return !g.has(r) || slices.ContainsFunc(c.Seen, func(s Count) bool { return s.Null })
}

// warnNoKey reports records without a key, which no error reveals later.
func (g *guesser) warnNoKey() {
	const consequence = "Kafka spreads records without a key over the partitions, so consumers can read them in any order."
	switch {
	case !g.hasKey():
		g.warnUnless("OUTBOX_COLUMN_PARTITION_KEY", anyValue,
			"With these settings, records have no key. %s If order matters, set OUTBOX_COLUMN_PARTITION_KEY to a column or to column.field.", consequence)
	case g.canBeNull(AggregateID) && g.canBeNull(PartitionKey):
		g.warn("Some records can have no key, because sampled rows lack a value in %s. %s",
			cmp.Or(g.roles[PartitionKey].path(), g.roles[AggregateID].path()), consequence)
	}
}

// warnNullTypes names the columns in which a NULL makes a dead letter of a row without a topic.
func (g *guesser) warnNullTypes() {
	if g.isDebezium() || !g.canBeNull(Topic) {
		return
	}

	for _, r := range []Role{AggregateType, AggregateID, EventType} {
		if p := g.roles[r]; g.has(r) && p.fields == "" && g.canBeNull(r) {
			g.warn("%s is NULL in some rows. Such a row becomes a dead letter unless it names its topic.", p.column)
		}
	}
}
