// Package display holds the output and the prompt that walrelay dead-letter and walrelay inbox share.
package display

import (
	"errors"
	"fmt"
	"io"
	"strconv"
	"strings"
	"text/tabwriter"
	"time"

	"github.com/spf13/cobra"

	"walrelay/cmd/walrelay/internal/cli"
	"walrelay/cmd/walrelay/internal/printer"
	"walrelay/postgres/deadletter"
)

const (
	ListLimit      = 50 // the default of --limit for text output
	MaxResultLines = 20 // how many rows or topics a result lists individually
)

// Key returns a record's key, or a dash if it has none.
func Key(key *string) string {
	if key == nil {
		return "-"
	}
	return *key
}

// Since formats the time at which a dead letter was stored, with its age.
func Since(then time.Time) string {
	return fmt.Sprintf("since %s UTC (%s)", then.UTC().Format(time.DateTime), printer.Ago(then, time.Now()))
}

// Properties prints pairs of a name and a value, and omits those with an empty value.
func Properties(w io.Writer, pairs [][2]string) error {
	table := tabwriter.NewWriter(w, 0, 0, 2, ' ', 0)
	for _, pair := range pairs {
		if pair[1] != "" {
			fmt.Fprintf(table, "%s\t%s\n", pair[0], printer.Escape(pair[1]))
		}
	}
	return table.Flush()
}

// Columns prints the columns of a row, the long ones last. shorten returns what to print of a long value.
func Columns(w io.Writer, fields []deadletter.Field, shorten func(string) string) error {
	fmt.Fprintln(w, "\ncolumns:")
	table := tabwriter.NewWriter(w, 0, 0, 2, ' ', 0)
	var long []deadletter.Field
	for _, f := range fields {
		f.Name = printer.Escape(f.Name)
		switch {
		case f.Value == nil:
			fmt.Fprintf(table, "  %s\tNULL\n", f.Name)
		case len(*f.Value) > 100 || strings.ContainsAny(*f.Value, "\n\t"):
			long = append(long, f)
		default:
			fmt.Fprintf(table, "  %s\t%s\n", f.Name, *f.Value)
		}
	}

	if err := table.Flush(); err != nil {
		return err
	}

	for _, f := range long {
		// Indent the value, so that none of its lines can be mistaken for the command's own output.
		fmt.Fprintf(w, "  %s (%d bytes):\n    %s\n", f.Name, len(*f.Value), strings.ReplaceAll(shorten(*f.Value), "\n", "\n    "))
	}
	return nil
}

// ColumnMap returns the columns of a row for JSON.
func ColumnMap(fields []deadletter.Field) map[string]*string {
	row := make(map[string]*string, len(fields))
	for _, f := range fields {
		row[f.Name] = f.Value
	}
	return row
}

// Outcome prints what a retry or discard has done to an event. why may be empty.
func Outcome(w io.Writer, what, eventID, key, why string) {
	text := fmt.Sprintf("%-9s  %s  key %s", what, printer.Escape(eventID), printer.Clip(key, 16))
	if why != "" {
		text += "  " + printer.Escape(why)
	}
	fmt.Fprintln(w, text)
}

// Discard describes a discard that needs confirmation.
type Discard struct {
	Count   int
	Noun    string                // "row"
	Never   string                // what will never happen to them: "published"
	Preview func(io.Writer) error // prints the output of --dry-run
}

// Confirm prompts for the number of rows. It fails if standard input is not interactive.
func (d Discard) Confirm(cmd *cobra.Command) error {
	rows := printer.Count(d.Count, d.Noun)
	unconfirmed := cli.Usagef("%s would be discarded and never %s: add --yes to confirm, or --dry-run to preview", rows, d.Never)
	if !printer.IsTerminal(cmd.InOrStdin()) {
		return unconfirmed
	}

	if err := d.Preview(cmd.ErrOrStderr()); err != nil {
		return err
	}

	answer, err := cli.Ask(cmd, fmt.Sprintf("They will never be %s. Type %d to discard %s: ", d.Never, d.Count, rows), unconfirmed)
	if err == nil && answer != strconv.Itoa(d.Count) {
		return errors.New("nothing was discarded")
	}
	return err
}
