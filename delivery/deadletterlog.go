package delivery

import (
	"fmt"
	"strings"
	"time"

	"walrelay/checkpoint"
	"walrelay/postgres/settle"
)

// report logs and counts a row once the Settler knows its fate. Until then it may still get no dead
// letter, because the table's row can be marked or deleted already.
func (d *DeadLetters) report(row checkpoint.Row, key []byte, deadLetter settle.DeadLetter, result settle.Outcome) {
	poison := deadLetter.Reason == settle.Poison
	warn := func(message string, more ...any) {
		rows, due := d.countLine(message)
		if !due {
			return
		}

		attrs := []any{"row", row.ID(), "event_id", row.Event(), "key", truncateKey(key)}
		if poison {
			attrs = append(attrs, "reason", deadLetter.Code, "error", deadLetter.Err)
		} else {
			attrs = append(attrs, "reason", string(deadLetter.Reason))
		}
		d.log.Warn(message, append(append(attrs, "rows_since_last_line", rows), more...)...)
	}

	if result == settle.Touched {
		d.rows.WithLabelValues(string(deadLetter.Reason)).Inc()
		if poison {
			warn("row dead-lettered: it cannot be published",
				"remedy", "fix the cause, then run: "+d.Program.Command("dead-letter retry --event-id "+row.Event()))
		}
		return
	}

	d.count.Add(-1)
	d.skipped.Add(1)

	switch {
	case result == settle.RowGone:
		warn("event discarded: its row was deleted before it could be dead-lettered")
	case poison:
		if d.Discarded != nil {
			d.Discarded.Inc()
		}
		warn("event discarded: it cannot be published, and its row is marked")
	default:
		warn("row skipped instead of dead-lettered: it is already marked as published")
	}
}

// rowsLine is the rate limit of a log message. A deleted topic can cause thousands of poison rows.
type rowsLine struct {
	loggedAt time.Time
	rows     int // since loggedAt
}

const rowsLineInterval = time.Second

// countLine counts a row for the message. If a line is due, it returns the number of rows since the last one.
func (d *DeadLetters) countLine(message string) (rows int, due bool) {
	line := d.lines[message]
	if line == nil {
		line = new(rowsLine)
		d.lines[message] = line
	}

	line.rows++
	if time.Since(line.loggedAt) < rowsLineInterval {
		return 0, false
	}

	rows = line.rows
	*line = rowsLine{loggedAt: time.Now()}
	return rows, true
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
