package delivery

import (
	"errors"
	"fmt"
	"io"
	"log/slog"
	"regexp"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/jackc/pglogrepl"
	"github.com/prometheus/client_golang/prometheus"

	"walrelay/checkpoint"
	"walrelay/outbox"
	"walrelay/postgres/deadletter"
	"walrelay/postgres/settle"
)

// newDeadLetters returns dead letters that block their keys.
func newDeadLetters(router Router, logTo io.Writer, memory MemoryCounter) *DeadLetters {
	return NewDeadLetters(DeadLetterOptions{
		Buffer: settle.NewDeadLetterBuffer(true), Router: router, Memory: memory, Registry: prometheus.NewRegistry(), Log: slog.New(slog.NewTextHandler(logTo, nil)),
	})
}

// Each threshold is logged once, and again after the count has dropped below it.
func TestDeadLetterThresholdWarnings(t *testing.T) {
	var log strings.Builder
	h := newDeadLetters(oneTopic{}, &log, nil)
	expect := func(want int, cond string) {
		t.Helper()
		if got := strings.Count(log.String(), "are accumulating"); got != want {
			t.Errorf("%s: %d warnings, want %d", cond, got, want)
		}
	}

	h.Buffer.Begin(settle.DeadLetterColumns{}, settle.BlockedKeys{}, nil)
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

func TestKeyLimitWarningRepeatsOnlyAfterADrop(t *testing.T) {
	var log strings.Builder
	report := newDeadLetters(oneTopic{}, &log, nil).report
	for _, step := range []struct{ keys, warnings int }{{0, 0}, {100, 1}, {100, 1}, {0, 1}, {100, 2}} {
		report.warnIfNearLimit(step.keys, 100)
		if got := strings.Count(log.String(), "many keys are blocked"); got != step.warnings {
			t.Fatalf("at %d keys: %d warnings, want %d", step.keys, got, step.warnings)
		}
	}
}

func TestRowsBetweenLogLinesAreCounted(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var log strings.Builder
		report := newDeadLetters(oneTopic{}, &log, nil).report
		for range 2 {
			for range 3 {
				report.row(checkpoint.Row{RowID: 1}, nil, settle.DeadLetter{Reason: settle.Poison}, settle.Touched)
			}
			time.Sleep(rowsLineInterval)
		}

		got := regexp.MustCompile(`rows_since_last_line=\d+`).FindAllString(log.String(), -1)
		if want := []string{"rows_since_last_line=1", "rows_since_last_line=3"}; !slices.Equal(got, want) {
			t.Errorf("the log has %q, want %q", got, want)
		}
	})
}

// unlistedTopic is a router whose only topic is outside ROUTER_TOPIC_ALLOW.
type unlistedTopic struct{ oneTopic }

func (unlistedTopic) Allows(string) bool { return false }

// Each such row needs its own error, or dead-letter discard --code unroutable would remove only the first of a key.
func TestRowOfAnUnlistedTopicIsNotBlocked(t *testing.T) {
	for router, want := range map[Router]settle.DeadLetterReason{oneTopic{}: settle.Blocked, unlistedTopic{}: ""} {
		h := newDeadLetters(router, io.Discard, nil)
		var keys settle.BlockedKeys
		keys.Block("t", []byte("a"), outbox.Position{})
		h.Buffer.Begin(settle.DeadLetterColumns{}, keys, nil)

		row := checkpoint.Row{RowID: 1, EventID: outbox.EventID{1}}
		if got := h.BlockReason(&outbox.Event{AggregateID: []byte("a")}, row, outbox.Position{}); got != want {
			t.Errorf("%T: reason %q, want %q", router, got, want)
		}
	}
}

type byteCount int64

func (c *byteCount) AddDeadLetterBytes(bytes int64) { *c += byteCount(bytes) }

func TestBlockedKeysReserveMemory(t *testing.T) {
	var reserved byteCount
	h := newDeadLetters(oneTopic{}, io.Discard, &reserved)
	for _, session := range []struct{ keys, mib int }{{100, 0}, {70_000, 2}, {0, 0}} {
		var keys settle.BlockedKeys
		for key := range session.keys {
			keys.Block("t", fmt.Append(nil, key), outbox.Position{})
		}
		h.Buffer.Begin(settle.DeadLetterColumns{}, keys, nil)
		h.SetRows(session.keys)
		if int(reserved) != session.mib<<20 {
			t.Errorf("%d keys reserve %d bytes, want %d MiB", session.keys, reserved, session.mib)
		}
	}
}

func TestWarningAboutForgottenDeadLetters(t *testing.T) {
	for confirmed, warns := range map[pglogrepl.LSN]bool{100: true, 101: false} {
		var log strings.Builder
		h := NewDeadLetters(DeadLetterOptions{Router: oneTopic{}, Registry: prometheus.NewRegistry(), Log: slog.New(slog.NewTextHandler(&log, nil))})
		h.known.Omitted = []deadletter.Omitted{{}, {Commit: 100}}
		h.WarnIfOmitted(confirmed, false)
		if strings.Contains(log.String(), "than the relay remembers") != warns {
			t.Errorf("with the slot at %d, want a warning (%t), got %q", confirmed, warns, &log)
		}
	}
}
