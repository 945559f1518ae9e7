package delivery

import (
	"fmt"
	"log/slog"
	"strings"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"walrelay/checkpoint"
	"walrelay/internal/logonce"
	"walrelay/postgres/deadletter"
	"walrelay/postgres/settle"
	"walrelay/postgres/table"
)

// deadLetterReport logs dead letters, and counts them in the metrics.
type deadLetterReport struct {
	program   table.Program
	written   *prometheus.CounterVec
	discarded prometheus.Counter // may be nil
	log       *slog.Logger
	logged    logonce.Messages

	threshold int            // the highest of warnThresholds currently reached
	unlogged  map[string]int // rows since the last line, by message; only the Settler's goroutine uses it
}

// warnThresholds are the numbers of dead letters at which a warning is logged.
var warnThresholds = [...]int{1_000, 10_000, 100_000}

// rowsLineInterval limits each message about single rows. A deleted topic can cause thousands of poison rows.
const rowsLineInterval = time.Second

func newDeadLetterReport(o DeadLetterOptions) *deadLetterReport {
	written := prometheus.NewCounterVec(prometheus.CounterOpts{
		Name: "walrelay_rows_held_total",
		Help: "Dead letters written, by reason: poison (cannot be published), behind (blocked by another) or paused (paused topic)."},
		[]string{"reason"})
	for _, reason := range []settle.DeadLetterReason{settle.Poison, settle.Blocked, settle.Paused} {
		written.WithLabelValues(string(reason))
	}

	o.Registry.MustRegister(written)
	return &deadLetterReport{program: o.Program, written: written, discarded: o.Discarded, log: o.Log, unlogged: make(map[string]int)}
}

// row reports what the Settler has done with a buffered row.
func (r *deadLetterReport) row(row checkpoint.Row, key []byte, deadLetter settle.DeadLetter, result settle.Outcome) {
	poison := deadLetter.Reason == settle.Poison
	warn := func(message string, more ...any) {
		r.unlogged[message]++
		if !r.logged.Due(message, rowsLineInterval) {
			return
		}

		attrs := []any{"row", row.ID(), "event_id", row.Event(), "key", truncateKey(key)}
		if poison {
			attrs = append(attrs, "reason", deadLetter.Code, "error", deadLetter.Err)
		} else {
			attrs = append(attrs, "reason", string(deadLetter.Reason))
		}
		r.log.Warn(message, append(append(attrs, "rows_since_last_line", r.unlogged[message]), more...)...)
		r.unlogged[message] = 0
	}

	if result == settle.Touched {
		r.written.WithLabelValues(string(deadLetter.Reason)).Inc()
		if poison {
			warn("row dead-lettered: it cannot be published",
				"remedy", "fix the cause, then run: "+r.program.Command("dead-letter retry --event-id "+row.Event()))
		}
		return
	}

	switch {
	case result == settle.RowGone:
		warn("event discarded: its row was deleted before it could be dead-lettered")
	case poison:
		if r.discarded != nil {
			r.discarded.Inc()
		}
		warn("event discarded: it cannot be published, and its row is marked")
	default:
		warn("row skipped instead of dead-lettered: it is already marked as published")
	}
}

// warnIfGrowing logs each time the number of dead letters rises past one of warnThresholds.
func (r *deadLetterReport) warnIfGrowing(rows int) {
	reached := 0
	for _, n := range warnThresholds {
		if rows >= n {
			reached = n
		}
	}

	if reached > r.threshold {
		r.log.Warn("dead letters are accumulating", "rows", rows,
			"remedy", "find the cause with "+r.program.Command("dead-letter list")+", fix it, then run "+r.program.Command("dead-letter retry"))
	}
	r.threshold = reached
}

// warnIfNearLimit logs each time the blocked keys come near their limit.
func (r *deadLetterReport) warnIfNearLimit(keys int, limit deadletter.KeyLimit) {
	const message = "many keys are blocked: above the limit, the relay cannot start or reconnect"
	if !limit.Near(keys) {
		r.logged.Forget(message)
	} else if r.logged.First(message) {
		r.log.Warn(message, "keys", keys, "limit", int(limit), "remedy", deadletter.KeyAdvice(keys))
	}
}

// maxLoggedKey is how many bytes of a key are logged.
const maxLoggedKey = 100

// truncateKey shortens a key for the log.
func truncateKey(key []byte) string {
	if len(key) <= maxLoggedKey {
		return string(key)
	}
	return fmt.Sprintf("%s… (%d bytes)", strings.ToValidUTF8(string(key[:maxLoggedKey]), ""), len(key))
}
