package doctor

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"unicode"
	"unicode/utf8"

	"walrelay/config"
	"walrelay/outbox"
	"walrelay/runner/supervisor"
)

// tableSet is the checked tables of one OUTBOX_TABLES setting, if there are several.
type tableSet struct {
	template string
	size     int
}

// Group is a finding that tables of one OUTBOX_TABLES setting share, apart from their own names.
type Group struct {
	Finding            // of the first of Pipelines
	Template  string   // the pipeline that has the setting; empty without RELAY_PIPELINES
	Pipelines []string // nil if the finding is not groupable
	Of        int      // the number of checked tables
}

// Groupable reports whether f concerns one of several tables of OUTBOX_TABLES.
func (f Finding) Groupable() bool { return f.set != nil && f.Pipeline != "" }

// groupFindings merges equal findings of the tables of OUTBOX_TABLES. The other findings come first, in
// their order.
func groupFindings(findings []Finding) (groups []Group) {
	type key struct {
		set  *tableSet
		kind string
	}

	var sets []*tableSet
	var merged []Group
	index := make(map[key]int)
	for _, f := range findings {
		if !f.Groupable() {
			groups = append(groups, Group{Finding: f})
			continue
		}
		if !slices.Contains(sets, f.set) {
			sets = append(sets, f.set)
		}

		i, known := index[key{f.set, f.kind}]
		if !known {
			i = len(merged)
			index[key{f.set, f.kind}] = len(merged)
			merged = append(merged, Group{Finding: f, Template: f.set.template, Of: f.set.size})
		}

		if g := &merged[i]; !known || g.Pipelines[len(g.Pipelines)-1] != f.Pipeline { // a table may repeat a finding
			g.Pipelines = append(g.Pipelines, f.Pipeline)
		}
	}

	parts := []Part{Settings, PostgreSQL, Kafka, Production}
	slices.SortStableFunc(merged, func(a, b Group) int {
		return cmp.Or(slices.Index(sets, a.set)-slices.Index(sets, b.set), slices.Index(parts, a.Part)-slices.Index(parts, b.Part))
	})

	for _, g := range merged {
		groups = append(groups, g.withCommonFix())
	}

	return groups
}

// withCommonFix makes a suggested migration apply to all tables, if several need it.
func (g Group) withCommonFix() Group {
	if len(g.Pipelines) > 1 {
		g.Fix = slices.Clone(g.Fix)
		for i, step := range g.Fix {
			g.Fix[i].Text = strings.ReplaceAll(step.Text, supervisor.Program(g.Pipeline)+" migrate ", supervisor.Program(g.Template)+" migrate ")
		}
	}
	return g
}

// kindOf returns a text that is equal for the findings that belong to one group. Problems and notes must agree
// in everything except the names of their tables. Passed checks may also differ in sizes and topics.
func kindOf(f Finding, cfg config.Config) string {
	text := f.format
	if text == "" || f.Part == Settings {
		text = withoutNames(fmt.Sprint(f.Text, f.Fix), cfg)
	}
	return strings.Join([]string{string(f.Part), f.Check, string(f.Status), text}, "\n")
}

// withoutNames replaces the names of a table's objects with placeholders.
func withoutNames(text string, cfg config.Config) string {
	t, _ := outbox.ParseTable(cfg.Outbox.Table) // validated with the settings
	text = replaceWord(text, cfg.Replication.Slot, "{slot}")
	text = replaceWord(text, cfg.Replication.Publication, "{publication}")

	// Replace the longer name first, because it may contain the other.
	if len(t.Name) > len(t.Schema) {
		return replaceWord(replaceWord(text, t.Name, "{table}"), t.Schema, "{schema}")
	}
	return replaceWord(replaceWord(text, t.Schema, "{schema}"), t.Name, "{table}")
}

// replaceWord replaces word wherever no letter or digit adjoins it. It therefore finds t_1 in t_1_orders,
// but not in t_10.
func replaceWord(text, word, with string) string {
	adjoins := func(r rune, _ int) bool { return unicode.IsLetter(r) || unicode.IsDigit(r) }
	var out strings.Builder
	for {
		before, after, found := strings.Cut(text, word)
		if !found || word == "" {
			return out.String() + text
		}

		out.WriteString(before)
		if adjoins(utf8.DecodeLastRuneInString(out.String())) || adjoins(utf8.DecodeRuneInString(after)) {
			out.WriteString(word)
		} else {
			out.WriteString(with)
		}
		text = after
	}
}
