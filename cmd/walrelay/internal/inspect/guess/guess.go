package guess

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"walrelay/postgres"
	"walrelay/postgres/table"
)

// Guess is the analysis of a table. If Refused is set, the table cannot be published, and the only other
// field that is filled in is Library.
type Guess struct {
	Library  string    `json:"library,omitempty"` // empty if no known library created the table
	Refused  string    `json:"refused,omitempty"`
	Columns  []Finding `json:"columns,omitempty"`
	Settings []Setting `json:"settings,omitempty"`
	Problems []Problem `json:"problems,omitempty"`
	Warnings []string  `json:"notes,omitempty"`

	// How the table tracks publishing. Each field may be empty.
	Pending         []Condition `json:"-"` // values of one column are ORed, different columns ANDed
	Published       *Condition  `json:"-"` // the status written after publishing
	PublishedColumn string      `json:"-"` // the timestamp written after publishing
	StateColumns    []string    `json:"-"` // every column involved
	GivenColumns    []string    `json:"-"` // those that only OUTBOX_PENDING or OUTBOX_PUBLISHED involves
	ScopeColumns    []string    `json:"-"` // those of a given OUTBOX_PENDING that select the relay's rows, and that no mark changes
	TimeMark        string      `json:"-"` // holds the time of publishing, but is no timestamp
	Undecided       bool        `json:"-"` // only a status tells which rows are pending, and its values are unknown

	Time  string `json:"-"` // column with the event's creation time
	Order string `json:"-"` // column that polling orders by; may be empty

	ShortPayload bool `json:"-"` // a short varchar, which tables of logs and settings have too

	answers      []answer
	payloadGiven bool
}

// Finding is the mapping of one column, with the evidence for it.
type Finding struct {
	Column   string `json:"column"`
	Type     string `json:"type"`
	Roles    string `json:"is,omitempty"` // role labels, comma-separated; empty if unmapped
	Evidence string `json:"why,omitempty"`
}

// Setting is a proposed environment variable. If Question is set, the user must decide and Value is
// only the first suggestion.
type Setting struct {
	Name         string   `json:"name"`
	Value        string   `json:"value"`
	Question     string   `json:"ask,omitempty"`
	Alternatives []string `json:"other,omitempty"`
}

// Problem prevents the relay from running. Fix is the SQL that resolves it, if known.
type Problem struct {
	Text string `json:"what"`
	Fix  string `json:"remedy"`
	Cost string `json:"cost,omitempty"` // completes the sentence "On a large table it …"
}

// guesser holds the intermediate state of Of.
type guesser struct {
	table             *Table
	result            Guess
	library           *library
	roles             map[Role]columnPath // exact column names; an empty path leaves the role unmapped
	findings          map[string]*Finding
	fields            []jsonField // of all columns
	payloadCandidates []string    // set if the payload is ambiguous
	writersTime       string      // the column that rejectWritersTime has unmapped
	hasUnusableMark   bool
}

// Of analyses a table.
func Of(t Table) Guess {
	g := &guesser{table: &t, library: t.library(), roles: map[Role]columnPath{}, findings: map[string]*Finding{}}
	g.result.Library = g.library.name
	g.result.Columns = make([]Finding, len(t.Columns))
	for i, c := range t.Columns {
		g.result.Columns[i] = Finding{Column: c.Name, Type: c.Type}
		g.findings[c.Name] = &g.result.Columns[i]
		g.fields = append(g.fields, c.jsonFields()...)
	}

	g.mapLibraryColumns()
	g.mapRowID()
	for _, r := range rules() {
		g.mapByName(r)
	}

	g.mapOtherPayload()
	g.mapIndexedTime()
	g.rejectWritersTime() // afterwards, so that an unrelated indexed time does not take its place
	g.rejectUniqueKey()
	g.mapStream()

	g.result.Refused = cmp.Or(g.library.refused, t.refusal(g.roles[Payload].column))
	if g.result.Refused == "" && g.isWatermillForwarder() {
		g.result.Refused = "the payload is the envelope of Watermill's forwarder, with the topic and the base64-encoded message inside: consumers could not read it"
	}
	if g.result.Refused == noPayload && len(g.payloadCandidates) > 0 {
		g.result.Refused = fmt.Sprintf("the payload column is ambiguous (%s): %s", strings.Join(g.payloadCandidates, ", "), choosePayload)
	}
	if g.result.Refused != "" {
		return Guess{Library: g.result.Library, Refused: g.result.Refused}
	}

	g.mapEventID()
	g.applyDebeziumDefaults()
	g.rejectNullAggregateID()
	g.mapKeyField()
	g.settings()
	g.followGiven()

	asksForPending := slices.ContainsFunc(g.result.Settings, func(s Setting) bool { return s.Name == "OUTBOX_PENDING" })
	g.result.Undecided = (asksForPending || g.hasUnusableMark) && len(g.result.Pending) == 0 && !g.has(PublishedAt)
	g.addWarnings()

	g.result.Time = g.roles[CreatedAt].column
	g.result.Order = g.result.Time
	if g.columnFor(ID).is(integer) {
		g.result.Order = g.roles[ID].column
	}

	return g.result
}

// label is the role's name in reports.
func (r Role) label() string {
	switch r {
	case ID:
		return "row id"
	case PartitionKey:
		return "key"
	}
	return strings.ReplaceAll(r.Default(), "_", " ")
}

// assign maps a role to a column, or to a JSON field in it. A column may have several roles.
func (g *guesser) assign(r Role, column, fields, why string) {
	g.roles[r] = columnPath{column, fields}
	f := g.findings[column]
	if f.Roles != "" {
		f.Roles += ", "
	}

	f.Roles += r.label()
	f.Evidence = cmp.Or(f.Evidence, why)
}

// has reports whether role r is mapped.
func (g *guesser) has(r Role) bool { return g.roles[r].column != "" }

func (g *guesser) columnFor(r Role) Column {
	c, _ := g.table.column(g.roles[r].column)
	return c
}

func (g *guesser) isMapped(column string) bool { return g.findings[column].Roles != "" }

// mapLibraryColumns applies the library's fixed mappings, which override matching by name.
func (g *guesser) mapLibraryColumns() {
	for _, r := range roleOrder {
		p, fixed := g.library.roles[r]
		if !fixed {
			continue
		}

		g.roles[r] = columnPath{}
		if c, ok := g.table.lookup(p.column); ok {
			why := "convention of " + g.library.name
			if p.fields != "" {
				why = strings.TrimPrefix(p.fields, ".") + " in its JSON, by convention of " + g.library.name + " has it"
			}
			g.assign(r, c.Name, p.fields, why)
		}
	}
}

// roleOrder is the order in which settings are printed.
var roleOrder = []Role{ID, EventID, AggregateType, AggregateID, EventType, Payload, Headers, Topic, PartitionKey, CreatedAt, PublishedAt, Attempts, Error}

// mapByName maps a role to the best-named unmapped column that fits. Full names take precedence
// over their variants.
func (g *guesser) mapByName(r rule) {
	if _, done := g.roles[r.role]; done {
		return
	}

	for _, full := range []bool{true, false} {
		for name := range strings.FieldsSeq(r.names) {
			for _, c := range g.table.Columns {
				names := c.nameVariants()
				if full {
					names = names[:1]
				}
				if !g.isMapped(c.Name) && slices.Contains(names, name) && r.fits(c) {
					g.assign(r.role, c.Name, "", "its name")
					return
				}
			}
		}
	}
}

// mapOtherPayload looks for a payload that lacks a usual name or a usual type. The strongest evidence comes first.
func (g *guesser) mapOtherPayload() {
	g.mapByName(rule{Payload, explicitPayloadNames, Column.fitsShortPayload})
	g.mapPayloadByType("JSON", func(c Column) bool { return c.is(json) })
	g.mapPayloadByType("bytes", func(c Column) bool { return c.is(binary) })
	g.mapPayloadByType("JSON", func(c Column) bool { return c.fitsPayload() && c.holdsJSONText() })
	g.mapPayloadByType("JSON", func(c Column) bool { return c.fitsShortPayload() && c.holdsJSONText() })

	if !g.has(Payload) && len(g.payloadCandidates) == 0 {
		g.mapByName(rule{Payload, payloadNames, Column.fitsShortPayload})
		g.warnAssumedPayload("name")
	}

	given, isGiven := g.givenColumn(Payload)
	if isGiven && !g.has(Payload) {
		g.assign(Payload, given.column, given.fields, Payload.variable())
	}

	c, found := g.table.column(g.roles[Payload].column)
	g.result.ShortPayload = found && !c.fitsPayload()
	g.result.payloadGiven = isGiven
}

// mapPayloadByType falls back to the only column that fits. Several make the payload ambiguous.
func (g *guesser) mapPayloadByType(content string, fits func(Column) bool) {
	if g.has(Payload) || len(g.payloadCandidates) > 0 {
		return
	}

	var names []string
	for _, c := range g.table.Columns {
		if fits(c) && !g.isMapped(c.Name) && !hasSuffix(normalise(c.Name), "version", "hash", "checksum", "signature", "token") {
			names = append(names, c.Name)
		}
	}

	if len(names) != 1 {
		g.payloadCandidates = names
		return
	}

	g.assign(Payload, names[0], "", "the only column that holds "+content)
	g.warnAssumedPayload("type")
}

func (g *guesser) warnAssumedPayload(reason string) {
	if g.has(Payload) {
		g.warnUnless("OUTBOX_COLUMN_PAYLOAD", anyValue,
			"%s is assumed to be the payload because of its %s. If it is not, set OUTBOX_COLUMN_PAYLOAD.", g.roles[Payload].column, reason)
	}
}

// mapRowID prefers a unique sequence column, because it also gives the insertion order.
func (g *guesser) mapRowID() {
	if _, done := g.roles[ID]; done {
		return
	}

	var best Column
	bestRank := 0
	for _, c := range g.table.Columns {
		rank := 0
		switch unique := g.table.unique(c.Name); {
		case !c.is(integer, uuid, text) || !c.NotNull:
		case unique && c.isSequence():
			rank = 6
		case g.table.primary(c.Name):
			rank = 5
		case unique && c.is(uuid):
			rank = 4
		case unique:
			rank = 3
		case c.isSequence():
			rank = 2
		case normalise(c.Name) == "id" || normalise(c.Name) == "eventid":
			rank = 1
		}

		if rank > bestRank {
			best = c
			bestRank = rank
		}
	}

	switch {
	case bestRank >= 5 && g.table.primary(best.Name):
		g.assign(ID, best.Name, "", "primary key, "+best.Type)
	case bestRank >= 3:
		g.assign(ID, best.Name, "", "unique, "+best.Type)
	case bestRank > 0 && g.table.Kind == "p":
		g.mapPartitionedRowID(best)
	case g.table.Kind == "p":
		g.adviseNewRowID("Writers need USAGE on the new sequence. ")
	case bestRank > 0:
		g.assign(ID, best.Name, "", "its name, but it has no unique index")
		g.problemUnless("RELAY_AFTER_PUBLISH", "keep", fmt.Sprintf("%s is not unique, and rows are marked or deleted by it", best.Name),
			table.IndexIDSQL(g.table.Name, g.table.Kind, postgres.Ident(best.Name)),
			"scans the table twice without blocking writers. RELAY_AFTER_PUBLISH=keep needs no index")
	default:
		g.adviseNewRowID("")
	}
}

// adviseNewRowID reports that no column can be the row id. caveat is empty, or a sentence about the new column.
func (g *guesser) adviseNewRowID(caveat string) {
	what := "no column identifies a row uniquely"
	for _, c := range g.table.Columns {
		if c.is(other, binary) && (g.table.primary(c.Name) || normalise(c.Name) == "id") {
			what = fmt.Sprintf("%s is of type %s, but a row id must be an integer, a uuid or text, so the relay needs a new column", c.Name, c.Type)
			g.findings[c.Name].Evidence = "its type cannot be a row id"
		}
	}

	name := "row_id"
	for g.findings[name] != nil {
		name = "row_" + name
	}
	g.problem(what, table.AddIDSQL(g.table.Name, g.table.Kind, name),
		"rewrites the table and blocks readers and writers meanwhile. "+caveat+"Then set OUTBOX_COLUMN_ID="+name)
}

// mapPartitionedRowID accepts an ordinary index, because a unique one must include the partition key.
func (g *guesser) mapPartitionedRowID(c Column) {
	g.assign(ID, c.Name, "", "its name or its sequence")
	if !c.isSequence() {
		g.warn("%s is assumed to be unique, although no index enforces that across partitions. Rows are marked or deleted by it.", c.Name)
	}
	if !slices.ContainsFunc(g.table.Indexes, func(i Index) bool { return i.Where == "" && i.Columns[0] == c.Name }) {
		g.problemUnless("RELAY_AFTER_PUBLISH", "keep", fmt.Sprintf("%s has no index on all partitions, and rows are marked or deleted by it", c.Name),
			table.IndexIDSQL(g.table.Name, g.table.Kind, postgres.Ident(c.Name)), "blocks writers while it is built. RELAY_AFTER_PUBLISH=keep needs no index")
	}
}

// mapEventID finds the id that consumers deduplicate by. The row id is the fallback.
func (g *guesser) mapEventID() {
	if _, done := g.roles[EventID]; done {
		return
	}

	fits := func(c Column) bool { return c.NotNull && c.is(uuid, text) && !c.Generated }
	g.mapByName(rule{EventID,
		"eventid eventuuid eventguid eventidentifier messageid messageuuid uuid guid uid identifier externalid publicid deduplicationid idempotencykey", fits})

	if c := g.columnFor(EventID); slices.ContainsFunc(c.Seen, func(s Count) bool { return s.Rows > 1 }) {
		g.unassign(EventID, "has duplicate values")
		g.warn("%s is not used as the event id: rows share its values, and consumers would drop them as duplicates.", c.Name)
	}

	if g.has(EventID) {
		return
	}

	for _, c := range g.table.Columns {
		if (c.is(uuid) || c.is(text) && g.table.primary(c.Name)) && c.NotNull && !g.isMapped(c.Name) && g.table.unique(c.Name) {
			g.assign(EventID, c.Name, "", "unique, "+c.Type)
			return
		}
	}

	if f := g.findings[g.roles[ID].column]; f != nil {
		f.Roles += ", event id"
	}
}

// unassign leaves the column of role r unmapped.
func (g *guesser) unassign(r Role, why string) {
	f := g.findings[g.roles[r].column]
	f.Roles = ""
	f.Evidence = why
	delete(g.roles, r)
}

func (g *guesser) problem(what, fix, cost string) {
	g.result.Problems = append(g.result.Problems, Problem{what, fix, cost})
}
