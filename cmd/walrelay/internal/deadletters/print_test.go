package deadletters

import (
	"errors"
	"iter"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"walrelay/cmd/walrelay/internal/deadletters/display"
	"walrelay/cmd/walrelay/internal/printer"
	"walrelay/postgres/deadletter"
)

var deadLetteredAt = time.Date(2026, 1, 31, 3, 12, 9, 0, time.UTC)

func newDeadLetter(n int64, key, reason, topic, text string) deadletter.Entry {
	l := deadletter.Entry{
		Sequence: n, EventID: "0190b5f0-3c1e-7a52-8f7e-00000000000" + string(rune('0'+n)), Key: &key,
		Topic: topic, Error: text, Attempts: 1, CreatedAt: deadLetteredAt,
	}
	if l.Reason = "poison"; reason != "" {
		l.Reason = "behind"
		l.BlockedBy = reason
	}
	return l
}

func printed(t *testing.T, print func(*strings.Builder) error) string {
	t.Helper()
	var out strings.Builder
	if err := print(&out); err != nil {
		t.Fatal(err)
	}
	return out.String()
}

// chunks yields each of its arguments without an error.
func chunks[T any](all ...T) iter.Seq2[T, error] {
	return func(yield func(T, error) bool) {
		for _, one := range all {
			if !yield(one, nil) {
				return
			}
		}
	}
}

func expect(t *testing.T, got, want string) {
	t.Helper()
	if got != want {
		t.Errorf("got\n%s\nwant\n%s", got, want)
	}
}

// Consecutive rows with the same error show it once, on one line.
func TestDeadLetterList(t *testing.T) {
	deadLetters := []deadletter.Entry{
		newDeadLetter(1, "42", "", "shop.order.created", "topic \"shop.order.created\" is\nmissing"),
		newDeadLetter(2, "a key that is far too long", "", "shop.order.created", "topic \"shop.order.created\" is\nmissing"),
		newDeadLetter(3, "42", "it", "", ""),
	}

	sum := deadletter.Summary{Rows: 7, Keys: 2, Oldest: &deadLetteredAt}
	expect(t, printed(t, func(w *strings.Builder) error {
		return printDeadLetters(w, "walrelay", chunks(nil, deadLetters[:2], deadLetters[2:]), sum, true, deadLetteredAt.Add(5*time.Hour))
	}),
		`SINCE (UTC)       KEY               REASON  CODE  TOPIC               TRIES  EVENT ID
2026-01-31 03:12  42                error   -     shop.order.created  1      0190b5f0-3c1e-7a52-8f7e-000000000001
  topic "shop.order.created" is missing
2026-01-31 03:12  a key that is f…  error   -     shop.order.created  1      0190b5f0-3c1e-7a52-8f7e-000000000002
2026-01-31 03:12  42                blocked  -     -                   -      0190b5f0-3c1e-7a52-8f7e-000000000003

7 rows of 2 keys, the oldest since 2026-01-31 03:12 UTC (5 h ago)
These are the first 3; --limit 0 lists all.
Details: walrelay dead-letter show <event id>. After fixing the cause: walrelay dead-letter retry
`)
	expect(t, printed(t, func(w *strings.Builder) error {
		return printDeadLetters(w, "walrelay", nil, deadletter.Summary{}, false, deadLetteredAt)
	}), "no dead letter matches\n")
}

// An error message ends with its fix, so the list must not truncate it.
func TestListShowsTheWholeError(t *testing.T) {
	rows := []deadletter.Entry{newDeadLetter(1, "42", "", "t", strings.Repeat("long reason ", 30)+"create the topic")}
	got := printed(t, func(w *strings.Builder) error {
		return printDeadLetters(w, "walrelay", chunks(rows), deadletter.Summary{Rows: 1, Oldest: &deadLetteredAt}, true, deadLetteredAt)
	})
	if !strings.Contains(got, "create the topic\n") {
		t.Errorf("truncated:\n%s", got)
	}
}

func TestDryRun(t *testing.T) {
	groups := []deadletter.Group{{Reason: "poison", Topic: "t", Rows: 2}, {Reason: "behind", Rows: 1}, {Reason: "poison", Rows: 1}}
	expect(t, printed(t, func(w *strings.Builder) error { return printGroups(w, deadletter.Discard, groups, 1) }), `TO DISCARD  REASON   TOPIC
2           error    t
1           blocked  -
1           error    -
1 row blocked by them would be published afterwards.
`)
	expect(t, printed(t, func(w *strings.Builder) error { return printer.JSON(w, groups[:1]) }), `{"reason":"poison","topic":"t","rows":2}
`)
}

func TestDryRunSortsByThePrintedReason(t *testing.T) {
	groups := deadletter.SortGroups(map[deadletter.Group]int{{Reason: "poison"}: 1, {Reason: "behind"}: 1, {Reason: "paused"}: 1})
	expect(t, printed(t, func(w *strings.Builder) error { return printGroups(w, deadletter.Retry, groups, 0) }), `TO RETRY  REASON   TOPIC
1         blocked  -
1         error    -
1         paused   -
`)
}

func TestReasonAcceptsPrintedAndStoredValues(t *testing.T) {
	f := deadLetterFlags{filter: deadletter.Filter{Reasons: []string{"error", "blocked", "paused", "poison", "behind"}}}
	if err := f.apply(); err != nil {
		t.Fatal(err)
	}
	expect(t, strings.Join(f.filter.Reasons, " "), "poison behind paused poison behind")
}

// A bad release can give each event a topic of its own. The preview must still show that blocked rows would be discarded.
func TestDryRunCountsTheSmallerGroupsByReason(t *testing.T) {
	groups := []deadletter.Group{{Reason: "poison", Topic: "largest", Rows: 9}}
	for i := range 5000 {
		groups = append(groups, deadletter.Group{Reason: "poison", Topic: "t" + strconv.Itoa(i), Rows: 2})
	}
	groups = append(groups, deadletter.Group{Reason: "behind", Topic: "smallest", Rows: 1})

	lines := strings.SplitAfter(printed(t, func(w *strings.Builder) error { return printGroups(w, deadletter.Discard, groups, 0) }), "\n")
	if len(lines) > 30 {
		t.Fatalf("the preview has %d lines", len(lines))
	}
	expect(t, lines[1]+strings.Join(lines[display.MaxResultLines:], ""), `9           error    largest
2           error    t18
1           blocked  (1 more topic)
9962        error    (4981 more topics)
Add --dry-run --json to list every topic.
`)
}

func TestRequestResultCountsUnblockedPoisonRows(t *testing.T) {
	poison := newDeadLetter(1, "a", "", "", "no topic")
	unblocked := slices.Repeat([]deadletter.Change{{Before: poison, After: &poison}}, 500)
	r := requestResult{Program: "walrelay", Request: deadletter.Discard, Selected: rowChanges{1, chunks[deadletter.Change]()},
		Blocked: rowChanges{503, chunks(unblocked...)}}

	lines := strings.SplitAfter(printed(t, func(w *strings.Builder) error {
		_, err := r.Print(w, false)
		return err
	}), "\n")
	if len(lines) > 30 {
		t.Fatalf("the output has %d lines", len(lines))
	}
	expect(t, strings.Join(lines[display.MaxResultLines:], ""), `… and 480 more: walrelay dead-letter list
1 row discarded, 3 rows unblocked and published
`)
}

func TestRequestResult(t *testing.T) {
	first := newDeadLetter(1, "a", "", "", "no topic")
	second := newDeadLetter(2, "b", "", "", "too large")
	third := newDeadLetter(3, "b", "it", "", "")
	a := requestResult{
		Program:  "walrelay",
		Request:  deadletter.Retry,
		Selected: rowChanges{3, chunks([]deadletter.Change{{Before: first}, {Before: second, After: &second}, {Before: third, After: &third}}...)},
		Blocked:  rowChanges{1, chunks[deadletter.Change]()},
	}

	remaining := 0
	output := func(asJSON bool) string {
		return printed(t, func(w *strings.Builder) (err error) {
			remaining, err = a.Print(w, asJSON)
			return err
		})
	}

	expect(t, output(false), `published  0190b5f0-3c1e-7a52-8f7e-000000000001  key a
remains    0190b5f0-3c1e-7a52-8f7e-000000000002  key b  still cannot be published: too large
remains    0190b5f0-3c1e-7a52-8f7e-000000000003  key b  blocked by it
2 rows published, including 1 that had been blocked
`)
	if err := a.Err(remaining, nil); err == nil || err.Error() != "still dead-lettered: 2 of 3 rows" {
		t.Error(err)
	}
	if err := a.Err(remaining, deadletter.ErrPaused); !errors.Is(err, deadletter.ErrPaused) {
		t.Error(err)
	}

	a.Selected = rowChanges{1, chunks(deadletter.Change{Before: third})}
	got := output(true)
	if err := a.Err(remaining, nil); err != nil {
		t.Error(err)
	}
	if !strings.Contains(got, `"outcome":"published"`) || strings.Count(got, "\n") != 1 {
		t.Errorf("as JSON: %s", got)
	}
}

type defaultTable struct{}

func (defaultTable) Table() string         { return "outbox_dead_letter" }
func (defaultTable) EventIDColumn() string { return "event_id" }
func (defaultTable) TopicColumn() string   { return "topic" }

func TestAdviceFitsTheCode(t *testing.T) {
	withTopic := []deadletter.Field{{Name: "topic", Value: new("a b")}, {Name: "payload", Value: new("a long payload")}, {Name: "headers"}}
	original := &deadletter.OutboxRow{Table: "outbox", Key: []deadletter.Field{{Name: "id", Value: new("29")}}, Columns: map[string]string{"payload": "body"}}
	for _, c := range []struct {
		code   string
		fields []deadletter.Field
		want   string
	}{
		{"too_large", withTopic, `set "payload" = '<a smaller value>' where event_id = '7';`},
		{"too_large", withTopic, `--bootstrap-server "$KAFKA_BROKERS" --alter --entity-type topics --entity-name shop.order `},
		{"unroutable", withTopic, `set "topic" = null where`},
		{"unroutable", withTopic[1:], `set <column> = `},
		{"schema", withTopic, `set <column> = `},
		{"too_large", withTopic, `update outbox set "body" = '<a smaller value>' where "id" = '29';`},
		{"schema", withTopic, `update outbox set <column> = `},
	} {
		entry := deadletter.Entry{EventID: "7", Code: c.code, Topic: "shop.order"}
		if got := deadLetterAdvice("walrelay", defaultTable{}, entry, c.fields, original); !strings.Contains(got, c.want) {
			t.Errorf("the advice for %s lacks %q:\n%s", c.code, c.want, got)
		}
	}
}
