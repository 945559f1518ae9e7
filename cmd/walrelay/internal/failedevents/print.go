package failedevents

import (
	"bytes"
	"io"
	"slices"

	"walrelay/cmd/walrelay/internal/printer"
	"walrelay/outbox"
)

// untried stands in for the error of an event that nothing blocks any more.
const untried = "no longer blocked: it waits for the consumer's next retry"

func noEventsMessage(f filter) string {
	if f.isEmpty() {
		return "the inbox has no failed events"
	}
	return "no failed event matches"
}

// tableFlag returns what a suggested command needs to act on the same inbox.
func tableFlag(inbox outbox.Table) string {
	if inbox.String() == defaultInbox {
		return ""
	}
	return " --table " + printer.ShellWord(inbox.String())
}

// printJSON prints one object per line, with one write for many lines.
func printJSON[T any](w io.Writer, lines []T) error {
	const linesPerWrite = 1000

	var text bytes.Buffer
	for chunk := range slices.Chunk(lines, linesPerWrite) {
		if err := printer.JSON(&text, chunk); err != nil {
			return err
		}
		if _, err := text.WriteTo(w); err != nil {
			return err
		}
	}
	return nil
}
