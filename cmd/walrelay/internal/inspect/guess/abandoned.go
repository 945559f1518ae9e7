package guess

import "strings"

// abandonedWords are column names that flag a row which the previous worker will not retry.
const abandonedWords = "failed dead deadletter deadlettered abandoned cancelled canceled discarded " +
	"poison poisoned quarantined blocked ignored skipped suppressed rejected givenup"

// abandonedFilter returns the conditions that exclude abandoned rows. failed_at may only record the
// last attempt, so it counts only if a partial index excludes those rows too.
func (g *guesser) abandonedFilter() (all []Condition) {
	for _, c := range g.table.Columns {
		name := strings.TrimPrefix(c.nameWithoutZone(), "is")
		if g.isMapped(c.Name) || strings.ContainsAny(c.Name, `,="`) {
			continue
		}

		switch at := strings.TrimSuffix(strings.TrimSuffix(name, "at"), "on"); {
		case c.is(boolean) && c.NotNull && oneOf(name, abandonedWords):
			all = append(all, Condition{c.Name, "false"})
		case c.fitsPublishedAt() && oneOf(at, abandonedWords) && (at != "failed" || g.table.hasNullIndex(c.Name)):
			all = append(all, Condition{c.Name, Null})
		default:
			continue
		}

		g.mapState(c.Name, "its name: it flags abandoned rows")
	}
	return all
}

// pendingByTimestamp sets OUTBOX_PENDING for a table without a status column. Without extra filters
// the default, a NULL published_at, needs no setting.
func (g *guesser) pendingByTimestamp(filters []Condition) {
	if len(filters) == 0 {
		return
	}
	g.result.Pending = append([]Condition{{g.result.PublishedColumn, Null}}, filters...)
	g.set("OUTBOX_PENDING", formatConditions(g.result.Pending...))
}
