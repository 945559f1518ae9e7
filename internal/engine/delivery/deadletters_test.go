package delivery

import (
	"errors"
	"log/slog"
	"strings"
	"testing"

	"github.com/prometheus/client_golang/prometheus"

	"walrelay/checkpoint"
	"walrelay/outbox"
)

// Each threshold is logged once, and again after the count has dropped below it.
func TestDeadLetterThresholdWarnings(t *testing.T) {
	var log strings.Builder
	h := NewDeadLetters(prometheus.NewRegistry(), slog.New(slog.NewTextHandler(&log, nil)), checkpoint.NewDeadLetterBuffer(true), oneTopic{})
	expect := func(want int, cond string) {
		t.Helper()
		if got := strings.Count(log.String(), "are accumulating"); got != want {
			t.Errorf("%s: %d warnings, want %d", cond, got, want)
		}
	}
	h.Buffer.Begin(checkpoint.DeadLetterColumns{}, checkpoint.BlockedKeys{}, nil)
	h.SetRows(998)
	row := checkpoint.Row{EventID: outbox.EventID{1}}
	for row.RowID = 1; row.RowID < 4; row.RowID++ {
		expect(int(row.RowID)/3, "before the row")
		if err := h.Reject(&outbox.Event{}, row, outbox.Position{}, errors.New("no")); err != nil {
			t.Fatal(err)
		}
	}
	expect(1, "1001 rows")
	h.SetRows(20_000)
	expect(2, "20000 rows")
	h.SetRows(15_000)
	expect(2, "a few less")
	h.SetRows(10)
	h.SetRows(1_000)
	expect(3, "again")
	if h.Rows() != 1_000 {
		t.Errorf("Rows() = %d, want 1000", h.Rows())
	}
}
