package guess

import (
	"regexp"
	"slices"
	"strings"
)

// This file recognises the marks that are neither a nullable timestamp nor a status. If one were overlooked, the user
// would add a second mark, and the relay would publish the sent rows again.

// These patterns match normalised column names.
var (
	flagAffix = regexp.MustCompile(`^(is|was|has(been)?|flag|flg)|(flag|flg|yn|ind|indicator)$|to(kafka|broker|bus|queue)$`)
	timeAffix = regexp.MustCompile(`(at|on|time|timestamp|ts|date)?(utc)?(epoch|unix)?(ms|millis|micros|nanos|sec|secs|seconds)?$`)
)

// softDeletions are the words of a soft deletion, which some workers use as their mark.
const softDeletions = "deleted archived removed"

// flagSpellings lists how text columns spell false and true.
var flagSpellings = [][2]string{
	{"N", "Y"}, {"n", "y"}, {"0", "1"}, {"F", "T"}, {"f", "t"}, {"false", "true"}, {"False", "True"}, {"FALSE", "TRUE"},
	{"no", "yes"}, {"No", "Yes"}, {"NO", "YES"},
}

// flagName returns the first of the column's names that is among the words, without an affix such as is_ or _flag.
func (c Column) flagName(words string) string {
	for _, name := range c.nameVariants() {
		name = flagAffix.ReplaceAllString(name, "")
		if oneOf(name, words) {
			return name
		}
	}
	return ""
}

// namesMarkTime reports whether the name is that of the time at which a row was published or soft-deleted.
func (c Column) namesMarkTime() bool {
	return slices.ContainsFunc(c.nameVariants(), func(name string) bool {
		stem := strings.TrimPrefix(timeAffix.ReplaceAllString(name, ""), "date")
		return oneOf(stem, publishedWords+" exported pushed "+softDeletions) && !oneOf(stem, "produced emitted") // writers may set those two
	})
}

func (c Column) isNumber() bool {
	name, _, _ := strings.Cut(c.Type, "(")
	return (c.is(integer) && !c.isSequence()) || slices.Contains([]string{"numeric", "double precision", "real"}, name)
}

// knownValues returns the values that the column's definition or its rows show.
func (c Column) knownValues() []string {
	all := slices.Concat(c.Values, c.samples())
	if value, ok := literal(c.Default); ok {
		all = append(all, value)
	}
	return all
}

func (c Column) mayBeUnset() bool {
	return (!c.NotNull && c.Default == "") || slices.ContainsFunc(c.Seen, func(seen Count) bool { return seen.Null })
}

// flagValues returns the column's spelling of false and true.
func (c Column) flagValues() (pair [2]string, ok bool) {
	known := c.knownValues()
	switch {
	case c.is(boolean):
		return [2]string{"false", "true"}, true
	case c.isNumber(), c.Type == "bit(1)":
		return [2]string{"0", "1"}, !slices.ContainsFunc(known, func(v string) bool { return len(v) > 2 }) // a longer number is a time
	case !c.is(text) || len(known) == 0:
		return pair, false
	}

	for _, pair := range flagSpellings {
		if !slices.ContainsFunc(known, func(v string) bool { return v != pair[0] && v != pair[1] }) {
			return pair, true
		}
	}
	return pair, false
}

// flagState interprets the column as a flag, which is true after publishing unless it is inverted.
func (c Column) flagState(inverted bool) (state, bool) {
	pair, ok := c.flagValues()
	if inverted {
		slices.Reverse(pair[:])
	}

	s := state{column: c.Name, pending: []string{pair[0]}, published: pair[1], certain: true, evidence: "its name: " + pair[0] + " until the row is published"}
	if c.mayBeUnset() {
		s.pending = append(s.pending, Null) // a NULL flag also means pending
	}
	return s, ok
}

// otherMark interprets a column as a soft deletion, or as a time of publishing that is no timestamp.
func (c Column) otherMark() (state, bool) {
	if c.Generated || strings.ContainsAny(c.Name, `,="`) {
		return state{}, false
	}
	if s, ok := c.flagState(false); ok && c.flagName(softDeletions) != "" {
		return s, true
	}

	s := state{column: c.Name, evidence: "its name: unset until the row is published", isTime: true}
	if !c.namesMarkTime() || (c.is(timestamp) && !c.isSoftDeletion()) || (!c.isNumber() && !c.is(timestamp) && c.Type != "date") {
		return s, false
	}

	if c.isNumber() && slices.Contains(c.knownValues(), "0") {
		s.pending = append(s.pending, "0")
	}
	if c.mayBeUnset() {
		s.pending = append(s.pending, Null)
	}

	s.choices = []string{"now()"}
	if c.isNumber() {
		s.choices = []string{"1"}
	}
	return s, len(s.pending) > 0
}

func (c Column) isSoftDeletion() bool {
	return c.fitsPublishedAt() && oneOf(timeAffix.ReplaceAllString(normalise(c.Name), ""), softDeletions)
}

func (c Column) namesSoftDeletion() bool {
	return slices.ContainsFunc(strings.Fields(softDeletions), func(word string) bool { return strings.Contains(normalise(c.Name), word) })
}

// isSet reports whether a sampled row has a value that is not pending.
func (s state) isSet(c Column) bool {
	return slices.ContainsFunc(c.samples(), func(v string) bool { return !slices.Contains(s.pending, v) })
}

// onlyMark returns an otherMark as the state of a table that has no other. A soft deletion counts only if it is in
// use, because some ORMs give every table such a column. One that is a timestamp becomes published_at instead.
func (g *guesser) onlyMark() (state, bool) {
	for _, c := range g.table.Columns {
		s, ok := c.otherMark()
		if !ok || g.isMapped(c.Name) || (c.namesSoftDeletion() && !s.isSet(c)) {
			continue
		}

		if g.isDebezium() { // the caller warns that it is ignored
			return s, true
		}
		if c.is(timestamp) {
			g.assign(PublishedAt, c.Name, "", "is set in some rows, and no other column tracks publishing")
			return state{}, false
		}

		if s.isTime {
			g.result.TimeMark = c.Name
		}
		if s.isTime && c.isNumber() {
			g.warnUnless("OUTBOX_PUBLISHED", anyValue, "%s seems to hold the time of publishing as a number, which the relay cannot write. "+
				"It can write a constant instead, so check what else reads the column, such as a cleanup job.", c.Name)
		}
		return s, true
	}
	return state{}, false
}

// otherMarksFilter returns the conditions that exclude the rows with an otherMark, if the table has such rows. Next to
// a mark that is in use, the column may well be data of the event, so warnIgnoredMarks only names it.
func (g *guesser) otherMarksFilter(status state) (all []Condition) {
	statusColumn, _ := g.table.column(status.column)
	if len(g.columnFor(PublishedAt).samples()) > 0 || slices.Contains(statusColumn.samples(), status.published) {
		return nil
	}

	for _, c := range g.table.Columns {
		s, ok := c.otherMark()
		if !ok || g.isMapped(c.Name) || c.Name == status.column || !s.isSet(c) {
			continue
		}

		all = append(all, s.pendingConditions()...)
		g.mapState(c.Name, "its name: rows with a value are sent or withdrawn")
		if s.isTime && !c.is(timestamp) {
			g.result.TimeMark = c.Name
		}
	}
	return all
}

// reportUnusableMarks names the unmapped columns that look like a mark, in a table that has no other.
func (g *guesser) reportUnusableMarks() {
	for _, c := range g.table.Columns {
		looksLikeMark := c.flagName(flags+" "+invertedFlags) != "" || (c.namesMarkTime() && !c.namesSoftDeletion())
		if g.isMapped(c.Name) || !looksLikeMark || c.fitsPublishedAt() {
			continue
		}

		g.hasUnusableMark = true
		g.findings[c.Name].Evidence = "looks like a mark, but its values are not understood"
		g.problemUnless("OUTBOX_PENDING", anyValue, c.Name+" seems to record which rows are published, but its type or its values do not show how: "+
			"set OUTBOX_PENDING to its value in a pending row and OUTBOX_PUBLISHED to another, or the sent rows are published again", "", "")
	}
}

// warnIgnoredMarks names the unmapped columns that may be a mark: an otherMark next to the chosen one, and any flag if there is none.
func (g *guesser) warnIgnoredMarks() {
	if g.isDebezium() || g.library.afterPublish != "" || g.result.Undecided {
		return
	}

	pending := g.result.Pending
	if len(pending) == 0 && g.has(PublishedAt) {
		pending = []Condition{{g.result.PublishedColumn, Null}}
	}

	for _, c := range g.table.Columns {
		s, isMark := c.otherMark()
		switch {
		case g.isMapped(c.Name):
		case len(pending) == 0 && c.isFlag():
			g.warn("%s is a flag that is not used. If it records which rows are sent, set OUTBOX_PENDING to its value in a pending row "+
				"and OUTBOX_PUBLISHED to the other, or the sent rows are published again.", c.Name)
		case len(pending) > 0 && isMark && s.isSet(c):
			g.warn("%s is set in some rows, which does not keep them from being published. If it means sent or withdrawn, set OUTBOX_PENDING=%s.",
				c.Name, formatConditions(slices.Concat(pending, s.pendingConditions())...))
		}
	}
}

// isFlag reports whether the column is a boolean, or has both values of another spelling.
func (c Column) isFlag() bool {
	pair, ok := c.flagValues()
	known := slices.Compact(slices.Sorted(slices.Values(c.knownValues())))
	return c.is(boolean) || (ok && slices.Equal(known, pair[:]))
}
