package guess

import (
	"slices"
	"strconv"
	"strings"

	"walrelay/decoder"
	"walrelay/internal/rowstatus"
)

const overridden = "overridden by a setting"

// followGiven replaces guesses with the user's settings, so that the report describes what the relay would
// do. It runs after the settings are proposed, which thus stay those of the table alone. A setting that
// does not fit the table is left to the relay's own checks.
func (g *guesser) followGiven() {
	for _, r := range roleOrder {
		g.followColumn(r)
	}

	if pending := g.givenConditions("OUTBOX_PENDING"); pending != nil {
		g.result.Pending = pending
		g.withdrawSuggestions("OUTBOX_PUBLISHED", pending)
	}

	published := g.givenConditions("OUTBOX_PUBLISHED")
	if published != nil {
		// The status is the column that the pending rows are selected by. The others, such as a lease, are only reset.
		status := slices.IndexFunc(published, func(c Condition) bool {
			return slices.ContainsFunc(g.result.Pending, func(p Condition) bool { return p.Column == c.Column })
		})
		g.result.Published = &published[max(status, 0)]
		g.withdrawSuggestions("OUTBOX_PENDING", published)
	}

	g.result.PublishedColumn = g.roles[PublishedAt].column
	given, _ := rowstatus.Parse(g.table.Given["OUTBOX_PENDING"]) // the preview reports errors
	for _, c := range given {
		isMark := c.Name == g.result.PublishedColumn || slices.ContainsFunc(published, func(p Condition) bool { return p.Column == c.Name })
		changes := isMark || c.IsStage() || g.table.IsTimestamp(c.Name)
		if !changes && slices.Contains(g.result.GivenColumns, c.Name) && (published != nil || g.has(PublishedAt)) {
			g.result.ScopeColumns = append(g.result.ScopeColumns, c.Name)
		}
	}

	if g.has(PublishedAt) {
		g.addStateColumn(g.result.PublishedColumn)
	}

	if published != nil || (g.has(PublishedAt) && g.table.Given[PublishedAt.variable()] != "") {
		g.withdrawAfterPublish()
	}
}

// givenColumn returns the column that the user's setting maps a role to, if the table has it.
func (g *guesser) givenColumn(r Role) (columnPath, bool) {
	var columns []decoder.Column
	for _, c := range g.table.Columns {
		columns = append(columns, decoder.Column{Name: c.Name})
	}

	value := g.table.Given[r.variable()]
	at, _ := decoder.Locate(columns, value)
	if at < 0 {
		return columnPath{}, false
	}
	return columnPath{columns[at].Name, strings.TrimPrefix(value, columns[at].Name)}, true
}

func (g *guesser) followColumn(r Role) {
	given, found := g.givenColumn(r)
	if found && (r == CreatedAt || r == PublishedAt) && !g.table.IsTimestamp(given.column) {
		return // the rows cannot be counted by it
	}

	unmapped := g.table.Given[r.variable()] == decoder.None && r != ID && r != Payload
	if (!found && !unmapped) || given == g.roles[r] {
		return
	}

	for _, f := range g.findings {
		labels := strings.Split(f.Roles, ", ")
		if at := slices.Index(labels, r.label()); at >= 0 {
			f.Roles = strings.Join(slices.Delete(labels, at, at+1), ", ")
			if f.Roles == "" {
				f.Evidence = overridden
			}
		}
	}

	g.roles[r] = given
	g.noteGiven(r.variable())

	switch {
	case found:
		g.assign(r, given.column, given.fields, "")
		g.findings[given.column].Evidence = r.variable()
	case r == EventID && g.has(ID):
		g.findings[g.roles[ID].column].Roles += ", event id"
	}
}

// givenConditions returns the terms of OUTBOX_PENDING or OUTBOX_PUBLISHED, and maps their columns. It returns
// nil if the setting is empty or invalid, or names a column that the table lacks.
func (g *guesser) givenConditions(variable string) (all []Condition) {
	states, _ := rowstatus.Parse(g.table.Given[variable]) // the preview reports errors
	for _, s := range states {
		c, ok := g.table.column(s.Name)
		if !ok {
			return nil
		}
		for _, value := range s.Values {
			all = append(all, Condition{c.Name, c.printed(value)})
		}
	}

	for _, s := range states {
		if !slices.Contains(g.result.StateColumns, s.Name) {
			g.result.GivenColumns = append(g.result.GivenColumns, s.Name)
		}
		g.addStateColumn(s.Name)
		if f := g.findings[s.Name]; f.Roles == "" || f.Roles == "state" {
			g.mapState(s.Name, variable)
		}
	}

	if all != nil {
		g.noteGiven(variable)
	}
	return all
}

// printed returns a value of a setting as a cast of the column to text prints it.
func (c Column) printed(value *string) string {
	if value == nil {
		return Null
	}

	switch n, err := strconv.ParseInt(*value, 10, 64); {
	case c.is(boolean):
		return strconv.FormatBool(oneOf(strings.ToLower(*value), "t tr tru true y ye yes on 1"))
	case c.is(integer) && err == nil:
		return strconv.FormatInt(n, 10)
	}
	return *value
}

func (g *guesser) addStateColumn(name string) {
	if !slices.Contains(g.result.StateColumns, name) {
		g.result.StateColumns = append(g.result.StateColumns, name)
	}
}

// noteGiven lists a setting that the report depends on, unless it is among the proposed or the open ones.
func (g *guesser) noteGiven(name string) {
	value := g.table.Given[name]
	if !slices.ContainsFunc(g.result.Settings, func(s Setting) bool { return s.Name == name && (s.Question != "" || s.Value == value) }) {
		g.result.Settings = append(g.result.Settings, alreadySet(name, value))
	}
}

// withdrawSuggestions removes from an open question the states that the user has given the opposite meaning.
func (g *guesser) withdrawSuggestions(name string, taken []Condition) {
	for i, s := range g.result.Settings {
		if s.Name != name || s.Question == "" {
			continue
		}

		values := slices.DeleteFunc(append([]string{s.Value}, s.Alternatives...), func(value string) bool {
			return slices.ContainsFunc(taken, func(c Condition) bool { return formatConditions(c) == value })
		})
		if len(values) > 0 {
			g.result.Settings[i].Value = values[0]
			g.result.Settings[i].Alternatives = values[1:]
		}
	}
}

// withdrawAfterPublish removes the advice for a table that does not track publishing.
func (g *guesser) withdrawAfterPublish() {
	g.result.Problems = slices.DeleteFunc(g.result.Problems, func(p Problem) bool { return p.Text == untracked })
	g.result.Settings = slices.DeleteFunc(g.result.Settings, func(s Setting) bool {
		return g.table.Given[s.Name] == "" && (s.Name == "RELAY_AFTER_PUBLISH" || s.Name == "RELAY_MODE")
	})
}

// anyValue stands for every value of a setting that does not leave a column unmapped.
const anyValue = ""

// answer is a setting that makes a problem or a warning obsolete.
type answer struct {
	text        string // of the problem or warning
	name, value string
}

// warnUnless adds a warning that Answer removes if the setting has the value.
func (g *guesser) warnUnless(name, value, format string, args ...any) {
	g.warn(format, args...)
	text := g.result.Warnings[len(g.result.Warnings)-1]
	g.result.answers = append(g.result.answers, answer{text, name, value})
}

// problemUnless adds a problem that Answer removes if the setting has the value.
func (g *guesser) problemUnless(name, value, what, fix, cost string) {
	g.problem(what, fix, cost)
	g.result.answers = append(g.result.answers, answer{what, name, value})
}

// Answer removes the advice that the user's settings already follow. An answered question does not
// become a proposed setting, because the environment may be that of another table's relay.
func (g *Guess) Answer(vars map[string]string) {
	for i, s := range g.Settings {
		if value := vars[s.Name]; s.Question != "" && value != "" {
			g.Settings[i] = alreadySet(s.Name, value)
		}
	}

	for _, a := range g.answers {
		if !a.isIn(vars) {
			continue
		}
		g.Problems = slices.DeleteFunc(g.Problems, func(p Problem) bool { return p.Text == a.text })
		g.Warnings = slices.DeleteFunc(g.Warnings, func(text string) bool { return text == a.text })

		// The advice still applies to a relay that gets only the proposed settings.
		value := vars[a.name]
		if !slices.ContainsFunc(g.Settings, func(s Setting) bool { return s.Name == a.name && s.Value == value }) {
			g.Settings = append(g.Settings, alreadySet(a.name, value))
		}
	}
}

func alreadySet(name, value string) Setting {
	return Setting{Name: name, Value: value, Question: "Already set in the environment, but not included by --env:"}
}

func (a answer) isIn(vars map[string]string) bool {
	value := vars[a.name]
	if a.value == anyValue {
		return value != "" && value != "-"
	}
	return value == a.value
}
