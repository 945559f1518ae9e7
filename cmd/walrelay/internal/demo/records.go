package demo

import (
	"fmt"
	"strings"
	"unicode/utf8"

	"github.com/jackc/pgx/v5/pgconn"
	"github.com/twmb/franz-go/pkg/kgo"

	"walrelay/cmd/walrelay/internal/printer"
	"walrelay/postgres/deadletter"
	"walrelay/postgres/settle"
)

// A longer value is shortened, or it would scroll the rest of its record off the screen.
const (
	shownCharacters = 1000
	shownBytes      = 64 // of a binary value
)

// field is a line of a block. Its text must be safe for a terminal.
type field struct{ name, text string }

// record shows a record that is not the order service's.
func (v *view) record(r *kgo.Record) {
	fields := []field{{"topic", printer.Escape(r.Topic)}, {"key", displayed(r.Key)}, {"value", displayed(r.Value)}}
	name := "headers"
	for _, h := range r.Headers {
		fields = append(fields, field{name, displayed([]byte(h.Key)) + "=" + displayed(h.Value)})
		name = ""
	}

	v.records.Add(1)
	v.block(green, fields)
}

// deadLetter shows an event that was not published. program starts the suggested command.
func (v *view) deadLetter(e deadletter.Entry, program string) {
	fields := []field{{"event", printer.Escape(e.EventID) + " is a dead letter, and was not published"}}
	discard := program + " dead-letter discard --event-id "
	switch {
	case e.Reason == settle.Poison:
		fields = append(fields, field{"reason", displayed([]byte(e.Error))},
			field{"action", "to discard it and unblock its key, run in another terminal:"}, field{"", discard + printer.ShellWord(e.EventID)})
	case e.Reason == settle.Paused:
		fields = append(fields, field{"reason", "it waits until the topic " + printer.Escape(e.Topic) + " is resumed or available"})
	case e.BlockedBy == "":
		fields = append(fields, field{"reason", "it follows earlier dead letters of its key, which are being retried or discarded"})
	default:
		fields = append(fields, field{"reason", "it is blocked by the dead letter " + printer.Escape(e.BlockedBy)},
			field{"action", "to discard that one and publish this one, run in another terminal:"}, field{"", discard + printer.ShellWord(e.BlockedBy)})
	}

	v.deadLetters.Add(1)
	v.block(red, fields)
}

// block prints fields between empty lines, with their names in the given style.
func (v *view) block(style string, fields []field) {
	var out strings.Builder
	for _, f := range fields {
		fmt.Fprintf(&out, "%s %s\n", v.paint(style, fmt.Sprintf("%-8s", f.name)), f.text)
	}

	v.mu.Lock()
	defer v.mu.Unlock()

	fmt.Fprintf(v.out, "\n%s\n%s", out.String(), v.mu.prompt)
}

// result shows the rows and the command tag of a statement.
func (v *view) result(r *pgconn.Result) {
	v.mu.Lock()
	defer v.mu.Unlock()

	for _, row := range r.Rows {
		values := make([]string, len(row))
		for i, value := range row {
			values[i] = displayed(value)
		}
		fmt.Fprintln(v.out, strings.Join(values, " | "))
	}

	fmt.Fprintln(v.out, v.paint(dim, r.CommandTag.String()))
}

// failure shows the lines of an error that does not end the demo.
func (v *view) failure(lines ...string) {
	v.mu.Lock()
	defer v.mu.Unlock()

	for _, line := range lines {
		if line != "" {
			fmt.Fprintln(v.out, v.paint(red, displayed([]byte(line))))
		}
	}
}

// displayed renders a value on one line: text with escapes for unprintable characters, and other bytes in hexadecimal.
func displayed(value []byte) string {
	switch {
	case value == nil:
		return "NULL"
	case !utf8.Valid(value) && len(value) > shownBytes:
		return fmt.Sprintf(`\x%x… (%d bytes)`, value[:shownBytes], len(value))
	case !utf8.Valid(value):
		return fmt.Sprintf(`\x%x`, value)
	case utf8.RuneCount(value) > shownCharacters:
		return fmt.Sprintf("%s… (%d bytes)", printer.Escape(fmt.Sprintf("%.*s", shownCharacters, value)), len(value))
	}
	return printer.Escape(string(value))
}
