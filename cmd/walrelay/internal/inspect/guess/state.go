package guess

import (
	"cmp"
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"
)

// Condition is a column=value term of OUTBOX_PENDING or OUTBOX_PUBLISHED.
type Condition struct {
	Column string `json:"column"`
	Value  string `json:"value"`
}

// Null represents SQL NULL in a Condition. PostgreSQL text cannot contain this character.
const Null = "\x00"

// state describes a status column.
type state struct {
	column    string
	pending   []string
	published string   // empty if unknown
	choices   []string // candidates for whichever value is unknown
	evidence  string
	certain   bool // the name clearly refers to publishing
	isAffixed bool // a flag whose name has more than its word, as was_delivered has, and that may thus be data of the event
	isTime    bool // a published row has a time, although the column is not mapped as published_at
}

func (s state) pendingConditions() (all []Condition) {
	for _, value := range s.pending {
		all = append(all, Condition{s.column, value})
	}
	return all
}

// Common status values, most likely first.
const (
	pendingWords = "pending new unsent notsent unpublished notpublished unprocessed notprocessed notdispatched " +
		"undelivered created ready readytosend readytopublish queued enqueued scheduled " +
		"waiting awaiting open initial init initialized initialised todo tosend topublish stored raised registered received started"
	publishedWords = "published sent delivered dispatched processed completed complete succeeded success successful done " +
		"finished produced relayed emitted transmitted forwarded acked acknowledged handled consumed closed"
)

// Names of columns with two values. flags are true after publishing, invertedFlags before.
const (
	flags         = publishedWords + " deliverycomplete"
	invertedFlags = "pending unsent unpublished unprocessed needspublishing needssending topublish tosend"
)

var publishingName = regexp.MustCompile(`outbox|publi|send|sent|dispatch|deliver|relay|process|event|message`)

// stateOf interprets c as a status column and reports whether it is one.
func (t *Table) stateOf(c Column) (state, bool) {
	name := strings.TrimPrefix(normalise(c.Name), "is")
	s := state{column: c.Name}
	if strings.ContainsAny(c.Name, `,="`) {
		return s, false // OUTBOX_PENDING cannot express this name
	}

	if flag := c.flagName(flags + " " + invertedFlags); flag != "" {
		s, ok := c.flagState(oneOf(flag, invertedFlags))
		s.isAffixed = flag != name
		return s, ok
	}

	if c.isSequence() || !c.is(text, integer) || !hasSuffix(name, "status", "state", "statusname", "statuscode", "statusid", "stateid") {
		return s, false
	}

	s.certain = publishingName.MatchString(name) || oneOf(name, "status state statusname statuscode statusid stateid")
	all := append(slices.Clone(c.Values), c.samples()...)
	for _, check := range t.Checks {
		if v, ok := equals(check, c.Name); ok {
			all = append(all, v)
		}
	}

	pending, why := t.pendingValue(c, all)
	s.published = bestMatch(all, publishedWords, pending)
	if !s.certain && (s.published == "" || bestMatch([]string{pending}, pendingWords, "") == "") {
		return s, false // business data, such as an order's status
	}
	if pending != "" {
		s.pending = []string{pending}
	}

	s.evidence = why
	if pending == "" || s.published == "" {
		s.choices = c.candidateStates(pending, s.published, t.verb())
	}

	return s, true
}

// pendingValue guesses the status of a newly inserted row.
func (t *Table) pendingValue(c Column, all []string) (value, why string) {
	if literal, ok := literal(c.Default); ok && !oneOf(normalise(literal), publishedWords) {
		return literal, "its default is " + literal
	}

	// An index can also select the published rows, for a cleanup. A word reveals that, but a number does not.
	for _, i := range t.Indexes {
		if v, ok := equals(i.Where, c.Name); ok && !oneOf(normalise(v), publishedWords) && !isNumber(v) {
			return v, "a partial index selects " + v
		}
	}

	if v := bestMatch(all, pendingWords, ""); v != "" {
		return v, "holds " + v
	}

	return "", "its name"
}

// verb returns the table's word for publishing, such as "sent" if it has a sent_at column.
func (t *Table) verb() string {
	for _, c := range t.Columns {
		name := strings.TrimSuffix(strings.TrimSuffix(c.nameWithoutZone(), "at"), "on")
		if c.fitsPublishedAt() && oneOf(name, publishedWords) {
			return name
		}
	}
	return "published"
}

// candidateStates suggests values for the unknown status: the column's other allowed or sampled
// values, or else common words in the letter case of the known status.
func (c Column) candidateStates(pending, done, verb string) []string {
	var all []string
	for _, v := range append(slices.Clone(c.Values), c.samples()...) {
		if v != pending && v != done && !slices.Contains(all, v) && !oneOf(normalise(v), "failed error dead cancelled canceled processing sending inprogress") {
			all = append(all, v)
		}
	}

	if c.class() == integer {
		return c.candidateNumbers(all, pending)
	}

	// If both states are unknown, each needs a value of its own.
	if len(all) > 1 || (len(all) == 1 && pending+done != "") {
		return all
	}

	usual := []string{verb, "published", "sent", "processed"}
	switch {
	case pending == "" && done != "":
		usual = []string{"pending", "new"}
	case pending == "":
		usual = []string{"pending", verb, "new", "sent"}
	}

	known := pending + done
	for _, v := range usual {
		switch {
		case known != "" && known == strings.ToLower(known):
		case known != "" && known != strings.ToUpper(known):
			v = strings.ToUpper(v[:1]) + v[1:]
		default:
			v = strings.ToUpper(v)
		}

		if !slices.Contains(all, v) {
			all = append(all, v)
		}
	}

	return all
}

// candidateNumbers lists numbers in their own order, because how often one occurs does not reveal its meaning.
// Unless a constraint lists them all, it adds the first constants of an enum.
func (c Column) candidateNumbers(known []string, pending string) []string {
	if c.Values == nil || len(known) == 0 {
		known = append(known, "0", "1", "2")
	}

	slices.SortFunc(known, func(a, b string) int { return cmp.Or(cmp.Compare(len(a), len(b)), cmp.Compare(a, b)) })
	return slices.DeleteFunc(slices.Compact(known), func(v string) bool { return v == pending })
}

func isNumber(s string) bool {
	_, err := strconv.Atoi(s)
	return err == nil
}

// bestMatch returns the value that matches the earliest of words, ignoring exclude.
func bestMatch(values []string, words, exclude string) string {
	for w := range strings.FieldsSeq(words) {
		for _, v := range values {
			if normalise(v) == w && v != exclude {
				return v
			}
		}
	}
	return ""
}

func oneOf(name, words string) bool {
	return name != "" && slices.Contains(strings.Fields(words), name)
}

func hasSuffix(name string, endings ...string) bool {
	return slices.ContainsFunc(endings, func(e string) bool { return strings.HasSuffix(name, e) })
}

// literal extracts the constant from an expression as pg_get_expr prints it.
func literal(expression string) (string, bool) {
	m := constant.FindStringSubmatch(expression)
	if m == nil {
		return "", false
	}
	return cmp.Or(strings.ReplaceAll(m[1], "''", "'"), m[2]), true
}

var constant = regexp.MustCompile(`^(?:\(*'((?:[^']|'')*)'(?:::.*)?|\(?(-?\d+|true|false)\)?(?:::.*)?)$`)

// equals finds "column = constant" in the predicate of an index.
func equals(where, column string) (string, bool) {
	name := regexp.QuoteMeta(column)
	m := regexp.MustCompile(fmt.Sprintf(`\(?\(?"?%s"?\)?(?:::\w+)? = ('(?:[^']|'')*'|-?\d+|true|false)`, name)).FindStringSubmatch(where)
	if m == nil {
		return "", false
	}
	return literal(m[1])
}

// AllowedValues returns the values that a CHECK constraint enumerates, or nil for any other kind.
func AllowedValues(check string) []string {
	if !strings.Contains(check, "ARRAY[") && !strings.Contains(check, " = ") || strings.Contains(check, "length(") {
		return nil
	}

	if i := strings.Index(check, "ARRAY["); i >= 0 {
		check = check[i:]
	}

	var all []string
	for _, m := range item.FindAllStringSubmatch(check, -1) {
		if value := cmp.Or(strings.ReplaceAll(m[1], "''", "'"), m[2]); value != "" {
			all = append(all, value)
		}
	}

	return all
}

var item = regexp.MustCompile(`'((?:[^']|'')*)'|[\[ (=](-?\d+)\b`)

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
