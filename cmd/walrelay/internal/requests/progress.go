package requests

import (
	"fmt"
	"time"

	"walrelay/cmd/walrelay/internal/printer"
)

// estimate describes how far a step has got. It measures the rate from the first finished rows, because the relay
// restarts its session before it begins.
type estimate struct {
	what string

	firstAt   time.Time
	firstDone int
}

// text returns the progress line.
func (e *estimate) text(done, total int, now time.Time) string {
	text := fmt.Sprintf("%s: %d of %s", e.what, done, printer.Count(total, "row"))
	if e.firstDone == 0 {
		e.firstAt = now
		e.firstDone = done
	}
	if done <= e.firstDone {
		return text
	}

	left := now.Sub(e.firstAt) / time.Duration(done-e.firstDone) * time.Duration(total-done)
	return fmt.Sprintf("%s, about %v left", text, max(time.Second, left.Round(time.Second)))
}
