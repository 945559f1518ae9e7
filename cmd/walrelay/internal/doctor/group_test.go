package doctor

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"walrelay/config"
)

func TestGroupFindings(t *testing.T) {
	set := &tableSet{template: "eu", size: 4}
	var findings []Finding
	for _, c := range []struct{ schema, text string }{
		{"t_1", "topic t_1_orders of t_1.outbox needs t_10"},
		{"t_2", "topic t_2_orders of t_2.outbox needs t_10"},
		{"t_3", "topic t_3_orders of t_3.outbox needs t_30"}, // t_30 is not its own name
		{"t_4", "topic t_4_orders of t_4.outbox needs t_40"},
	} {
		var cfg config.Config
		cfg.Outbox.Table = c.schema + ".outbox"
		f := Finding{Part: PostgreSQL, Check: "table", Status: Fail, Text: c.text, Fix: []Step{shell("walrelay migrate up")}}
		f.set = set
		f.kind = kindOf(f, cfg)
		findings = append(findings, f.forPipeline("eu/"+cfg.Outbox.Table))
	}

	var got []string
	for _, g := range groupFindings(findings) {
		got = append(got, fmt.Sprint(g.Pipelines, " ", g.Fix[0].Text))
	}

	want := []string{
		"[eu/t_1.outbox eu/t_2.outbox] walrelay --pipeline eu migrate up",
		"[eu/t_3.outbox] walrelay --pipeline eu/t_3.outbox migrate up",
		"[eu/t_4.outbox] walrelay --pipeline eu/t_4.outbox migrate up",
	}
	if !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}

func TestNoteNamesItsTables(t *testing.T) {
	set := &tableSet{size: 3}
	var findings []Finding
	for _, name := range []string{"a.outbox", "b.outbox"} {
		c := checker{part: PostgreSQL, found: func(f Finding) {
			f.set = set
			findings = append(findings, f.forPipeline(name))
		}}
		c.note("slot", "is lost")
	}

	var out strings.Builder
	(&findingsPrinter{Out: &out, counts: map[Status]int{}}).PrintGrouped(findings)
	if !strings.Contains(out.String(), "a.outbox, b.outbox") {
		t.Errorf("the tables are not named:\n%s", &out)
	}
}
