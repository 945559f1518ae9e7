package daily

import (
	"strings"
	"testing"
	"time"

	"walrelay/outbox"
)

// Days are in UTC for any input zone, and truncated names keep their date.
func TestDay(t *testing.T) {
	table := outbox.Table{Schema: "sales", Name: strings.Repeat("é", 31)}
	columns := outbox.Columns{EventID: "uid"}
	at := time.Date(2026, 3, 1, 1, 30, 0, 0, time.FixedZone("", 2*60*60))
	day := NewDay(table, columns, at)
	if want := strings.Repeat("é", 26) + "_p20260228"; day.Table.Name != want || len(day.Table.Name) > outbox.NameLimit {
		t.Errorf("name %q, want %q", day.Table.Name, want)
	}
	if want := "FOR VALUES FROM ('2026-02-28 00:00:00+00') TO ('2026-03-01 00:00:00+00')"; day.bound != want {
		t.Errorf("bound %q, want %q", day.bound, want)
	}
	if got, ok := ParseDay(table, columns, day.Table, day.bound); !ok || got != day {
		t.Errorf("parsed: %+v, %v", got, ok)
	}

	for name, mutate := range map[string]func(p *outbox.Table, bound *string){
		"another schema":      func(p *outbox.Table, _ *string) { p.Schema = "public" },
		"another table":       func(p *outbox.Table, _ *string) { p.Name = "x" + p.Name },
		"no date":             func(p *outbox.Table, _ *string) { p.Name = p.Name[:len(p.Name)-8] + "20261301" },
		"trailing characters": func(p *outbox.Table, _ *string) { p.Name += "0" },
		"another day":         func(_ *outbox.Table, bound *string) { *bound = NewDay(table, columns, at.AddDate(0, 0, 1)).bound },
		"a month":             func(_ *outbox.Table, bound *string) { *bound = strings.Replace(*bound, "03-01", "03-28", 1) },
	} {
		p := day.Table
		bound := day.bound
		mutate(&p, &bound)
		if _, ok := ParseDay(table, columns, p, bound); ok {
			t.Errorf("%s: %s %s was accepted as a daily partition", name, p, bound)
		}
	}
}
