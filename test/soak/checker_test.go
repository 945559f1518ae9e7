package soak

import (
	"io"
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
