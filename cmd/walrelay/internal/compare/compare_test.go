package compare

import (
	"bytes"
	"encoding/json"
	"strings"
	"testing"
	"time"

	"go.uber.org/goleak"

	"walrelay/outbox"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// All trace entries reach the reader after a flush.
func TestTrace(t *testing.T) {
	var pipe bytes.Buffer
	trace := newTraceWriter(&pipe)
	j := newJournal()
	ids := []outbox.EventID{{1}, {2}}
	began := time.Now()
	j.expect(ids, began)

	trace.Received(ids[0])
	trace.Received(ids[1])
	trace.Acked(ids[0])
	trace.Received(ids[0]) // a duplicate is ignored
	trace.Acked(outbox.EventID{9})
	if err := trace.Flush(); err != nil {
		t.Fatal(err)
	}
	if err := readTrace(&pipe, j); err != nil {
		t.Fatal(err)
	}

	first := j.mu.events[ids[0]]
	second := j.mu.events[ids[1]]
	if first[received].Before(began.Round(0)) || first[acked].Before(first[received]) ||
		second[received].IsZero() || !second[acked].IsZero() || len(j.mu.events) != 2 {
		t.Errorf("first %v, second %v", first, second)
	}
	if err := readTrace(strings.NewReader("no stamp of a relay, whatever it is"), j); err == nil {
		t.Error("invalid trace was accepted")
	}
	if err := readTrace(strings.NewReader("r"), j); err == nil {
		t.Error("truncated trace was accepted")
	}
}

// report returns a report of two modes, one 100 times slower than the other.
func report(t *testing.T) *Report {
	t.Helper()
	r := &Report{At: time.Date(2026, 2, 3, 4, 5, 6, 0, time.UTC), Machine: "2 cores", Servers: "PostgreSQL 17", Rate: 100, Seconds: 5, Payload: 300, PerTx: 1,
		PollingInterval: "250ms",
		Baseline:        Result{Mode: "writers alone", Cost: Cost{Transactions: 1, WAL: 700}}, Skipped: []Skipped{{"polling", "a <reason>"}}}

	for k, slow := range []time.Duration{1, 100} {
		j := newJournal()
		began := time.Now()
		for i := range 1000 {
			id := outbox.EventID{byte(i), byte(i >> 8)}
			at := began.Add(time.Duration(i) * time.Millisecond)
			j.expect([]outbox.EventID{id}, at)
			for s := committed; s < stageCount; s++ {
				at = at.Add(slow * time.Duration(100+i) * time.Microsecond)
				j.note(id, s, at)
			}
		}

		if j.waiting() != 0 {
			t.Fatalf("%d events are still in flight", j.waiting())
		}

		m := Result{
			Mode: []string{"wal", "polling+notify"}[k], Events: 1000, Rate: 99, Written: 100, CPU: 42,
			Peak: 30 << 20, Cost: Cost{Transactions: 2, Updated: 1, Dead: 1, WAL: 1400},
		}
		m.fill(j, began)
		r.Modes = append(r.Modes, m)
	}
	r.conclude()
	return r
}

func TestSpans(t *testing.T) {
	s := report(t).Modes[0].Spans
	if len(s) != len(spans) || s[0].N != 1000 {
		t.Fatalf("spans %+v", s)
	}
	// The end-to-end latency is the sum of three stages of 100 to 1,099 µs each.
	if s[0].P50 < 1.75 || s[0].P50 > 1.85 || s[0].Max < 3.25 || s[0].Max > 3.35 || s[3].P50 < 0.58 || s[3].P50 > 0.62 {
		t.Errorf("spans %+v", s)
	}
}

func TestText(t *testing.T) {
	var out bytes.Buffer
	if err := report(t).Text(&out); err != nil {
		t.Fatal(err)
	}

	for _, want := range []string{
		"p50: wal is 100 times faster than polling+notify", "100 events/s for 5 s", "commit → consumer",
		"wal", "polling+notify", "writers alone", "dead tuples", "polling was skipped: a <reason>",
	} {
		if !strings.Contains(out.String(), want) {
			t.Errorf("%q is missing:\n%s", want, &out)
		}
	}
}

func TestJSON(t *testing.T) {
	var out bytes.Buffer
	if err := report(t).JSON(&out); err != nil {
		t.Fatal(err)
	}
	var back Report
	if err := json.Unmarshal(out.Bytes(), &back); err != nil || len(back.Modes) != 2 || len(back.Modes[1].Spans) != len(spans) {
		t.Errorf("%v\n%s", err, &out)
	}
}

// The page is self-contained and shows the results.
func TestHTML(t *testing.T) {
	var out bytes.Buffer
	if err := report(t).HTML(&out); err != nil {
		t.Fatal(err)
	}

	page := out.String()
	for _, never := range []string{"http:", "https:", "src=", "@import", "NaN", "Inf", "p99.9", "<reason>"} {
		if strings.Contains(page, never) {
			t.Errorf("the page has %q", never)
		}
	}

	for _, want := range []string{"polling was skipped: a &lt;reason&gt;", `class="curve m1"`, `class="area m1"`, "light-dark("} {
		if !strings.Contains(page, want) {
			t.Errorf("%q is missing", want)
		}
	}
	if n := strings.Count(page, `<svg role="img"`); n != 2 || strings.Count(page, "<svg") != strings.Count(page, "</svg>") {
		t.Errorf("got %d charts, want 2", n)
	}
}

func TestParseID(t *testing.T) {
	want := outbox.EventID{1, 2, 3, 255}
	if id, ok := outbox.ParseEventID([]byte(want.String())); !ok || id != want {
		t.Errorf("%v %v", id, ok)
	}
	for _, text := range []string{"", "nonsense", strings.Repeat("x", 36), strings.Repeat("0", 36)} {
		if _, ok := outbox.ParseEventID([]byte(text)); ok {
			t.Errorf("%q was read as an id", text)
		}
	}
}
