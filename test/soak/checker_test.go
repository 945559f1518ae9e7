package soak

import (
	"io"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/twmb/franz-go/pkg/kgo"

	"walrelay/outbox"
	"walrelay/test/harness/oracle"
)

func TestLedgerDetectsViolations(t *testing.T) {
	for name, c := range map[string]struct {
		exactlyOnce bool
		consumed    []int
		value       string
		want        []string
	}{
		"in order":    {true, []int{0, 1}, "{}", nil},
		"redelivered": {false, []int{0, 1, 0, 1}, "{}", nil},
		"duplicate":   {true, []int{0, 1, 1}, "{}", []string{"duplicate"}},
		"lost":        {false, []int{1}, "{}", []string{"lost"}},
		"reordered":   {false, []int{1, 0, 1}, "{}", []string{"out of order"}},
		"stale":       {false, []int{0, 1, 0}, "{}", []string{"key ends on an older event"}},
		"corrupted":   {false, []int{0, 1}, "[]", []string{"differs from its row"}},
		"foreign":     {false, []int{0, 1, 2}, "{}", []string{"never written"}},
	} {
		t.Run(name, func(t *testing.T) {
			var got []string
			l := newLedger(c.exactlyOnce, io.Discard, func(detail string) { got = append(got, strings.Split(detail, ":")[0]) })
			ids := []outbox.EventID{oracle.NewID(), oracle.NewID(), oracle.NewID()}
			for _, id := range ids[:2] {
				if err := l.Committing([]oracle.Event{{Payload: "{}"}}, []oracle.Committed{{EventID: id, Key: "k"}}); err != nil {
					t.Fatal(err)
				}
			}

			for offset, i := range c.consumed {
				l.read(&kgo.Record{Offset: int64(offset), Key: []byte("k"), Value: []byte(c.value),
					Headers: []kgo.RecordHeader{{Key: "event_id", Value: []byte(ids[i].String())}}})
			}
			l.check(ids[:2])
			if got = slices.Compact(got); !slices.Equal(got, c.want) {
				t.Errorf("violations: %q, want %q", got, c.want)
			}
		})
	}
}

func TestTrendDistinguishesLeaksFromSpikes(t *testing.T) {
	r := resource{tolerance: 0.2}
	if _, _, flat := r.trend([]float64{60, 64, 68, 72, 76, 80, 84, 88, 92}); flat {
		t.Error("steady growth counts as flat")
	}
	if _, _, flat := r.trend([]float64{40, 60, 62, 61, 60, 63, 60, 95, 62}); !flat {
		t.Error("a cold start and one spike count as a leak")
	}
}

func TestPageTrendDetectsOnlyLastingGrowth(t *testing.T) {
	for name, c := range map[string]struct {
		costs []float64
		want  bool
	}{
		"constant":            {[]float64{20, 21, 19, 20, 22, 20}, false},
		"linear":              {[]float64{20, 30, 40, 50, 60, 70}, true},
		"slow but steady":     {[]float64{20, 22, 24, 26, 28, 30, 32, 34, 36}, true},
		"starts late":         {[]float64{20, 20, 20, 20, 20, 20, 30, 40, 50}, true},
		"levels off":          {[]float64{5, 10, 15, 20, 20, 21, 21, 20, 21}, false},
		"another index level": {[]float64{20, 20, 20, 20, 23, 23, 26, 26, 26}, false},
		"spike after a fault": {[]float64{20, 20, 20, 20, 20, 20, 20, 900, 20}, false},
		"falling":             {[]float64{70, 60, 50, 40, 30, 20}, false},
	} {
		if thirds, got := pageTrend(c.costs); got != c.want {
			t.Errorf("%s: growing is %v for %v, want %v", name, got, thirds, c.want)
		}
	}
}

func TestPagesPerEventSkipsIdleIntervals(t *testing.T) {
	got := pagesPerEvent([]pageSample{{100, 10}, {300, 20}, {350, 20}, {600, 30}})
	if want := []float64{20, 30}; !slices.Equal(got, want) {
		t.Errorf("%v, want %v", got, want)
	}
}

func TestServerLogReportsOnlyOurErrors(t *testing.T) {
	const appendError = "78 [data-plane-kafka-request-handler-1] ERROR kafka.server.ReplicaManager - Error processing append operation\n"
	for _, c := range []struct {
		errors *regexp.Regexp
		text   string
		want   int
	}{
		{postgresError, "21:41:19 UTC [1] relay@shop ERROR:  replication slot does not exist\n", 1},
		{postgresError, "21:41:19 UTC [1] postgres@shop ERROR:  replication slot does not exist\n", 0},
		{postgresError, "21:41:19 UTC [1] relay@shop LOG:  starting logical decoding\n", 0},
		{kafkaError, appendError + appendError + "org.apache.kafka.common.errors.InvalidRecordException\n", 2},
		{kafkaError, appendError + "org.apache.kafka.common.errors.OutOfOrderSequenceException: " + expectedError + "\n", 0},
		{kafkaError, "78 [quorum-controller-1-event-handler] ERROR EventPerformanceMonitor - Exceptionally slow controller event\n", 0},
	} {
		l := serverLog{path: filepath.Join(t.TempDir(), "log"), errors: c.errors}
		if err := os.WriteFile(l.path, []byte(c.text), 0o600); err != nil {
			t.Fatal(err)
		}
		for _, want := range []int{c.want, 0} { // an error is reported once
			if got, err := l.newErrors(); err != nil || len(got) != want {
				t.Errorf("%q: got %q (%v), want %d errors", c.text, got, err, want)
			}
		}
	}
}
