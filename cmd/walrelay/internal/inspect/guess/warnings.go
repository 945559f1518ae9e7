package guess

import (
	"cmp"
	"fmt"
	"regexp"
	"slices"
	"strings"
)

func (g *guesser) warn(format string, args ...any) {
	g.result.Warnings = append(g.result.Warnings, fmt.Sprintf(format, args...))
}

// addWarnings reports every guess that could drop, misroute or prematurely publish events.
func (g *guesser) addWarnings() {
	g.result.Warnings = append(g.result.Warnings, g.library.warnings...)
	g.warnFilter()
	g.warnIgnoredMarks()
	g.warnAlternatives()
	g.warnUnmapped()
	g.warnUnusedKeysAndHeaders()
	g.warnNoKey()
	g.warnNullTypes()

	if c := g.columnFor(EventID); g.has(EventID) && !g.table.unique(c.Name) && c.Default == "" {
		g.warn("%s is assumed to be the event id, but has no unique index. Consumers that deduplicate drop events with equal ids.", c.Name)
	} else if !g.has(EventID) && g.columnFor(ID).is(integer) {
		g.warn("The row id serves as the event id, and is unique only within this table. A consumer of several outboxes must not deduplicate by it alone.")
	}

	c := g.columnFor(Payload)
	for _, v := range c.samples() {
		if format := c.serialisation(v); format != "" {
			g.warn("%s is encoded with %s. Consumers receive the bytes unchanged.", c.Name, format)
			break
		}
	}

	for _, r := range roleOrder {
		if c := g.columnFor(r); c.Generated {
			g.warn("%s (%s) is a generated column, which logical replication omits, so the relay must poll.", c.Name, r.label())
		}
	}
}

// warnFilter states which rows the proposed settings exclude.
func (g *guesser) warnFilter() {
	switch {
	case g.result.Undecided:
		g.warn("The table does not show which status means pending. " +
			"Look that up in the application, set OUTBOX_PENDING and OUTBOX_PUBLISHED, and inspect the table again.")
	case len(g.result.Pending) > 0:
		g.warn("Only rows that match OUTBOX_PENDING=%s are published. Check that the application inserts every event in that state.",
			formatConditions(g.result.Pending...))
	case g.result.PublishedColumn != "":
		g.warn("%s is assumed to be NULL until a row is published. Rows inserted with a value in it are skipped.", g.result.PublishedColumn)
	}
}

// warnAlternatives annotates the unmapped columns whose names match a role.
func (g *guesser) warnAlternatives() {
	for _, r := range rules() {
		if _, fixed := g.library.roles[r.role]; fixed || r.role == Attempts || r.role == Error {
			continue
		}

		for _, c := range g.table.Columns {
			f := g.findings[c.Name]
			switch {
			case f.Roles != "" || f.Evidence != "" || !oneOf(c.nameWithoutZone(), r.names):
			case r.fits(c):
				f.Evidence = "could also be the " + r.role.label()
				if slices.Contains([]Role{Payload, PartitionKey, AggregateID, PublishedAt}, r.role) {
					g.warnUnless("OUTBOX_COLUMN_"+string(r.role), c.Name,
						"%s %s. If it is, set OUTBOX_COLUMN_%s=%[1]s.", c.Name, f.Evidence, r.role)
				}
			case r.role == AggregateID && c.is(other, binary) && !g.hasKey():
				f.Evidence = "its type cannot be an aggregate id"
				fix := "change its type to bigint or text"
				if c.fitsRecordKey() {
					fix = "set OUTBOX_COLUMN_PARTITION_KEY=" + c.Name
				}
				g.warnUnless("OUTBOX_COLUMN_PARTITION_KEY", anyValue, "%s is of type %s, so it is not used. To make it the record key, %s.", c.Name, c.Type, fix)
			case r.role == Headers:
				f.Evidence = "not every value is a JSON object"
				g.warn("%s is not published as headers: %s.", c.Name, f.Evidence)
			case r.role == Topic:
				f.Evidence = "most values are not valid topic names"
			}
		}
	}
}

// These patterns match normalised column names.
var (
	destinationName = regexp.MustCompile(
		`topic|destination|routing|(queue|channel|exchange|route|target|subject|stream|broker|cluster|transport|endpoint)s?(name|address|url)?$`)
	dueTimeName = regexp.MustCompile(`^due|avail|schedul|visible|delay|defer|notbefore|^next|after(utc)?$|^(eta|enqueuetime)$|` +
		`(run|deliver|delivery|publish|send|process|execute|dispatch|fire|release|retry|ready|hold)(at|on|time|date|until)(utc|ms)?$`)
)

// warnUnmapped lists the ignored columns that look like a destination or a due time.
func (g *guesser) warnUnmapped() {
	for _, c := range g.table.Columns {
		f := g.findings[c.Name]
		name := normalise(c.Name)
		switch {
		case f.Roles != "" || f.Evidence == ignoredByDebezium || f.Evidence == overridden:
		case c.is(timestamp, integer, other) && dueTimeName.MatchString(name):
			f.Evidence = "looks like a due time"
			g.warn("%s looks like a due time, but rows are published at once. The relay cannot delay events.", c.Name)
		case !c.is(timestamp, boolean) && destinationName.MatchString(name):
			f.Evidence = cmp.Or(f.Evidence, "looks like a destination")
			g.warnUnless("OUTBOX_COLUMN_TOPIC", c.Name,
				"%s looks like a destination, but is not mapped. If it holds the topic, set OUTBOX_COLUMN_TOPIC=%[1]s. "+
					"If only some rows are meant for Kafka, select them with OUTBOX_PENDING.", c.Name)
		case c.is(integer) && oneOf(name, "partition partitionid partitionnumber kafkapartition"):
			f.Evidence = "looks like a partition number"
			g.warnUnless("ROUTER_PARTITION", c.Name,
				"%s looks like a Kafka partition, but records are partitioned by key. See ROUTER_PARTITION.", c.Name)
		}
	}
}

// Likely returns the evidence that the table is an outbox, or "" if there is none.
func (g *Guess) Likely(t Table) string {
	name := normalise(t.Name.Name)
	switch {
	case g.Library != "":
		return "the columns of " + g.Library
	case strings.Contains(name, "outbox"):
		return "its name"
	case g.Refused != "", !g.maps("payload"), g.ShortPayload && !g.payloadGiven:
		return ""
	}

	types := t.has("eventtype") || t.has("eventname") || t.has("aggregatetype") || t.has("messagetype") || g.maps("topic")
	keys := g.maps("aggregate id") || g.maps("key") || t.has("eventid") || t.has("messageid")
	sent := g.maps("published at") || g.maps("state")
	switch {
	case types && sent && (keys || strings.Contains(name, "event") || strings.Contains(name, "message")):
		return "event columns and a delivery status"
	case types && keys && strings.Contains(name, "event"):
		return "event columns without a delivery status"
	}

	return ""
}

// Possibly is like Likely for a table whose column names are generic, such as type and body.
func (g *Guess) Possibly(t Table) string {
	if g.Refused != "" || !g.maps("payload") || g.ShortPayload {
		return ""
	}

	name := normalise(t.Name.Name)
	named := strings.Contains(name, "event") || strings.Contains(name, "message")
	typed := g.maps("event type")
	sent := g.maps("published at") || g.maps("state")
	switch {
	case sent && (typed || named):
		return "a payload and a delivery status"
	case typed && named:
		return "a payload and a type"
	}
	return ""
}

// maps reports whether a column has the role.
func (g *Guess) maps(role string) bool {
	return slices.ContainsFunc(g.Columns, func(f Finding) bool { return slices.Contains(strings.Split(f.Roles, ", "), role) })
}
