package guess

import (
	"regexp"
	"slices"
	"strings"
)

// unrelatedTimes are name suffixes of nullable timestamps that do not record publishing.
const unrelatedTimes = "until retry retryat attemptat tryat expiresat expireat expiry updatedat updatedon modifiedat " +
	"modifiedon deletedat availableat scheduledat scheduledfor notbefore lockedat claimedat startedat leasedat " +
	"receivedat errorat failedat"

// unknownTimes returns the unmapped timestamps that could be published_at under an unrecognised
// name, for example in another language.
func (g *guesser) unknownTimes() (names []string) {
	for _, c := range g.table.Columns {
		if c.fitsPublishedAt() && !g.isMapped(c.Name) && !hasSuffix(c.nameWithoutZone(), strings.Fields(unrelatedTimes)...) {
			names = append(names, c.Name)
		}
	}
	return names
}

// rejectWritersTime leaves published_at to the user if its name can also mean when the event occurred, and nothing
// shows that the column is ever NULL. If the writer sets it, the relay would skip every event.
func (g *guesser) rejectWritersTime() {
	if _, fixed := g.library.roles[PublishedAt]; fixed {
		return
	}
	if _, exists := g.table.column(PublishedAt.Default()); exists {
		return // without an answer, the relay would use that column, although it does not fit
	}

	c := g.columnFor(PublishedAt)
	name := normalise(c.Name)
	ambiguous := strings.Contains(name, "produced") || strings.Contains(name, "emitted")
	if !ambiguous || len(c.Seen) == 0 || g.canBeNull(PublishedAt) || g.table.hasNullIndex(c.Name) {
		return
	}

	g.writersTime = c.Name
	g.unassign(PublishedAt, "is set in every sampled row")
	g.warnUnless(PublishedAt.variable(), anyValue, "%s is set in every sampled row, so the application may set it on insert. "+
		"Set OUTBOX_COLUMN_PUBLISHED_AT=%[1]s only if it is NULL until a row is published.", c.Name)
}

// mapIndexedTime infers published_at from a partial index on "column IS NULL", which is how a
// polling worker finds pending rows.
func (g *guesser) mapIndexedTime() {
	if _, done := g.roles[PublishedAt]; done {
		return
	}

	for _, name := range g.unknownTimes() {
		if g.table.hasNullIndex(name) {
			g.assign(PublishedAt, name, "", "a partial index selects its NULL rows")
			return
		}
	}
}

// hasNullIndex reports whether an index predicate contains "column IS NULL".
func (t *Table) hasNullIndex(column string) bool {
	condition := regexp.MustCompile(`(?:^|\()"?` + regexp.QuoteMeta(column) + `"? IS NULL`)
	return slices.ContainsFunc(t.Indexes, func(i Index) bool { return condition.MatchString(i.Where) })
}
