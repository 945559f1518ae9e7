package guess

import (
	"fmt"
	"slices"
	"strings"

	"walrelay/internal/rowstatus"
)

// required lists the OUTBOX_COLUMN_* mappings that must be set to "-" if the table has no such
// column. The relay tolerates the absence of the others.
var required = []Role{ID, EventID, AggregateType, AggregateID, EventType, Payload, PublishedAt}

func (g *guesser) set(name, value string) {
	g.result.Settings = append(g.result.Settings, Setting{Name: name, Value: value})
}

// ask adds a setting that the user must decide, with its possible values.
func (g *guesser) ask(question, name string, values ...string) {
	g.result.Settings = append(g.result.Settings, Setting{Name: name, Value: values[0], Question: question, Alternatives: values[1:]})
}

// settings proposes the settings that differ from the defaults.
func (g *guesser) settings() {
	// The state decides which columns remain for the other settings, but is printed after some of them.
	g.proposeState()
	states := g.result.Settings
	g.result.Settings = nil

	g.set("OUTBOX_TABLE", g.table.Name.String())
	for _, r := range roleOrder {
		column := g.roles[r].path()
		_, exists := g.table.column(r.Default())
		switch {
		case r == PublishedAt && slices.ContainsFunc(states, func(s Setting) bool { return s.Name == "OUTBOX_COLUMN_PUBLISHED_AT" }):
			// states already has this setting, and is appended below.
		case column == r.Default():
		case column != "":
			g.set("OUTBOX_COLUMN_"+string(r), column)
		case exists || slices.Contains(required, r):
			g.set("OUTBOX_COLUMN_"+string(r), "-")
		}
	}

	g.askForKey()
	g.askForFields()
	g.result.Settings = append(g.result.Settings, states...)
	g.confirmMark()
	g.askForTopic()
	g.askForHeaders()
}

// confirmMark turns the settings of the mark into questions if another program streams the table. Such a
// publisher needs no mark, so the column may be that of a consumer, which skips the rows that have it set.
func (g *guesser) confirmMark() {
	column := g.result.PublishedColumn
	answered := column != "" && g.table.Given[PublishedAt.variable()] != ""
	if g.table.OtherSlot == "" || answered || len(g.result.StateColumns) == 0 {
		return
	}

	question := fmt.Sprintf("Slot %s streams this table, so a consumer may own %s. Use this only if the relay may write there; "+
		"otherwise set RELAY_AFTER_PUBLISH=keep and RELAY_MODE=wal.", g.table.OtherSlot, strings.Join(g.result.StateColumns, " and "))
	for i, s := range g.result.Settings {
		if s.Name == "OUTBOX_PENDING" || s.Name == "OUTBOX_PUBLISHED" {
			g.result.Settings[i].Question = strings.TrimSpace(question + " " + s.Question)
		}
	}

	if column != "" {
		name := PublishedAt.variable()
		g.result.Settings = slices.DeleteFunc(g.result.Settings, func(s Setting) bool { return s.Name == name })
		g.set(name, "-") // the default would use a column named published_at
		g.ask(question, name, column)
	}
}

// askForTopic suggests a library's format or a topic template, unless every row has a topic.
func (g *guesser) askForTopic() {
	if g.library.format != "" {
		g.ask(fmt.Sprintf("Do consumers expect the record format of %s?", g.library.name), "ROUTER_FORMAT", g.library.format)
		return
	}

	c := g.columnFor(Topic)
	empty := slices.ContainsFunc(c.Seen, func(s Count) bool { return s.Null })
	if g.has(Topic) && (c.NotNull || len(c.Seen) > 0 && !empty) {
		return
	}

	question := "Which topic do the events go to?"
	values := []string{"{service}.events"}
	if g.has(AggregateType) && g.has(EventType) {
		question = "By default each event type has its own topic. Alternatives:"
		values = []string{"{service}.{aggregate}.{event}", "{service}.{aggregate}"}
	}

	for _, name := range []string{"routingkey", "queuename", "queue", "channel", "exchange", "exchangename", "stream", "subject"} {
		if c, ok := g.table.lookup(name); ok && c.fitsTopic() && !g.isMapped(c.Name) {
			values = slices.Insert(values, 0, "{"+c.Name+"}")
			break
		}
	}

	if c := g.columnFor(AggregateType); g.has(AggregateType) && c.fitsTopic() {
		values = append(values, "events.{"+c.Name+"}")
	} else if c := g.columnFor(EventType); g.has(EventType) && c.fitsTopic() {
		values = append(values, "{"+c.Name+"}")
	}
	g.ask(question, "ROUTER_TOPIC", values...)
}

// askForKey suggests columns and JSON fields as the key if none was mapped. A field that is named as a
// record key is suggested even if there is an aggregate id.
func (g *guesser) askForKey() {
	if g.hasKey() {
		if found := g.findFields(PartitionKey, recordKeyFields); !g.has(PartitionKey) && len(found) > 0 {
			g.ask("Is one of these JSON fields the record key, instead of the aggregate id?", "OUTBOX_COLUMN_PARTITION_KEY", paths(found)...)
		}
		return
	}

	var values []string
	for _, c := range g.table.Columns {
		name := normalise(c.Name)
		if (c.is(uuid, text, integer) || c.is(binary) && strings.HasSuffix(name, "key")) && !g.isMapped(c.Name) && !g.table.unique(c.Name) && !c.isSequence() &&
			c.Values == nil && (strings.HasSuffix(name, "id") || strings.HasSuffix(name, "key")) &&
			!oneOf(name, "lockid conversationid requestid initiatorid inboxmessageid inboxconsumerid outboxid traceid "+
				"spanid publisherid ownerid version routingkey dedupekey deduplicationkey idempotencykey") {
			values = append(values, c.Name)
		}
	}

	values = append(values, paths(g.findFields(PartitionKey, keyFields))...)
	if len(values) > 0 {
		g.ask("Is one of these the record key? Order is guaranteed only per key.", "OUTBOX_COLUMN_PARTITION_KEY", values...)
	}
}

// proposeState determines how the table tracks publishing, and adds the matching settings.
func (g *guesser) proposeState() {
	s, found := g.libraryState()
	if !found {
		s, found = g.detectState()
	}
	if !found && !g.has(PublishedAt) {
		s, found = g.onlyMark()
	}

	g.result.PublishedColumn = g.roles[PublishedAt].column
	if g.result.PublishedColumn != "" {
		g.result.StateColumns = []string{g.result.PublishedColumn}
	}

	var filters []Condition
	if !g.isDebezium() {
		filters = append(g.abandonedFilter(), g.otherMarksFilter(s)...)
	} else if found {
		found = false
		g.findings[s.column].Evidence = ignoredByDebezium
		g.warnUnless("OUTBOX_PENDING", anyValue,
			"%s is ignored: like Debezium, the relay publishes every row. If a polling worker tracks delivery in it, "+
				"set OUTBOX_PENDING and OUTBOX_PUBLISHED, or delivered rows are published again.", s.column)
	}

	if !found {
		if g.result.PublishedColumn == "" {
			g.askAfterPublish()
		} else {
			g.pendingByTimestamp(filters)
		}
		return
	}

	if g.writersTime != "" {
		g.ask("Is this column NULL until a row is published? Choose - if it is not.", "OUTBOX_COLUMN_PUBLISHED_AT", g.writersTime, "-")
	}

	g.mapState(s.column, s.evidence)

	each := func(values []string) (all []string) {
		for _, v := range values {
			all = append(all, formatConditions(Condition{s.column, v}))
		}
		return all
	}

	if len(s.pending) > 0 {
		g.result.Pending = append(s.pendingConditions(), filters...)
	}

	pending := func() {
		if len(s.pending) == 0 {
			g.ask("Which value means that a row is pending?", "OUTBOX_PENDING", each(s.choices)...)
		} else {
			g.set("OUTBOX_PENDING", formatConditions(g.result.Pending...))
		}
	}

	if s.published != "" {
		g.result.Published = &Condition{s.column, s.published}
		pending()
		g.set("OUTBOX_PUBLISHED", formatConditions(*g.result.Published))
		return
	}

	question := fmt.Sprintf("Which value of %s marks a row as published?", s.column)
	if g.result.PublishedColumn != "" && !g.hasOtherStates(s) {
		g.result.Pending = nil
		g.pendingByTimestamp(filters)
		question += fmt.Sprintf(" If unset, only %s is used.", g.result.PublishedColumn)
	} else {
		pending()
		if len(s.pending) == 0 { // the preview takes the first suggestion of both questions
			s.choices = slices.Concat(s.choices[1:], s.choices[:1])
		}
	}

	g.ask(question, "OUTBOX_PUBLISHED", each(s.choices)...)
}

// mapState records that a column tells which rows are pending.
func (g *guesser) mapState(column, evidence string) {
	g.findings[column].Roles = "state"
	g.findings[column].Evidence = evidence
	g.addStateColumn(column)
}

// formatConditions produces the syntax of OUTBOX_PENDING and OUTBOX_PUBLISHED.
func formatConditions(all ...Condition) string {
	words := make([]string, len(all))
	for i, c := range all {
		words[i] = c.Column
		if c.Value != Null {
			words[i] = rowstatus.Format(c.Column, c.Value)
		}
	}
	return strings.Join(words, ",")
}

// askAfterPublish adds the questions for a table that does not track publishing.
func (g *guesser) askAfterPublish() {
	if g.library.afterPublish == "keep" {
		g.ask("This is an event store. Should rows stay untouched? Then only rows inserted after the first start are published.", "RELAY_AFTER_PUBLISH", "keep")
		g.ask("keep requires this mode.", "RELAY_MODE", "wal")
		return
	}

	var times []string
	if g.library.afterPublish == "" {
		g.reportUnusableMarks()
		times = g.unknownTimes()
		for _, c := range g.table.Columns {
			if c.isSoftDeletion() && !g.isMapped(c.Name) && !slices.Contains(times, c.Name) {
				times = append(times, c.Name)
			}
		}
	}

	question := "No column tracks publishing. May the relay delete published rows?"
	if len(times) > 0 {
		g.ask("Is one of these NULL until a row is published? Choose - if none is.", "OUTBOX_COLUMN_PUBLISHED_AT", append(times, "-")...)
		question = "If no column tracks publishing, may the relay delete published rows?"
	}
	if g.library.afterPublish == "delete" {
		question = fmt.Sprintf("May the relay delete published rows, as is usual with %s?", g.library.name)
	}

	g.ask(question+" keep leaves them, and needs RELAY_MODE=wal.", "RELAY_AFTER_PUBLISH", "delete", "keep")
	if g.library.afterPublish == "" && len(times) == 0 && !g.hasUnusableMark {
		g.problemUnless("RELAY_AFTER_PUBLISH", anyValue, untracked, "", "")
	}
}

const untracked = "no column tracks publishing: set RELAY_AFTER_PUBLISH, or add one with walrelay migrate mark, and apply the settings that it prints. " +
	"If no relay has run yet, and another publisher has sent the existing rows, also set RELAY_EXISTING_ROWS=skip"

// libraryState returns the library's status column and values, if the table has that column.
func (g *guesser) libraryState() (state, bool) {
	if len(g.library.pending) == 0 {
		return state{}, false
	}

	c, ok := g.table.lookup(g.library.pending[0].Column)
	if !ok {
		return state{}, false
	}

	s := state{column: c.Name, published: g.library.published.Value, evidence: "convention of " + g.library.name}
	for _, o := range g.library.pending {
		s.pending = append(s.pending, o.Value)
	}

	return s, true
}

// detectState picks the status column. It prefers an unambiguous name, then a known published
// value, and then a name without an affix.
func (g *guesser) detectState() (found state, detected bool) {
	markedRows := g.columnFor(PublishedAt).countRows(anyText)
	for _, c := range g.table.Columns {
		s, ok := g.table.stateOf(c)
		if !ok || g.isMapped(c.Name) {
			continue
		}
		if s.isAffixed && c.countRows(func(v string) bool { return v == s.published }) < markedRows {
			continue // sent rows would be pending
		}

		hasBetterValues := s.published != "" && (found.published == "" || (found.isAffixed && !s.isAffixed))
		if !detected || (s.certain && !found.certain) || (hasBetterValues && s.certain == found.certain) {
			found = s
			detected = true
		}
	}
	return found, detected
}

// hasOtherStates reports whether sampled rows have a status such as FAILED, which the timestamp
// alone would not distinguish from pending.
func (g *guesser) hasOtherStates(s state) bool {
	c, _ := g.table.column(s.column)
	return slices.ContainsFunc(c.samples(), func(v string) bool { return !slices.Contains(s.pending, v) && !slices.Contains(s.choices, v) })
}
