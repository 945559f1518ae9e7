package cli

import (
	"errors"
	"flag"
	"fmt"
	"strings"
	"time"

	"github.com/spf13/cobra"
)

// TimeFlag accepts a time with a zone, as in RFC 3339 or as psql prints it, a date, or a duration before now.
type TimeFlag struct{ time.Time }

// zoneLayouts omits abbreviations other than UTC, because time.Parse gives an unknown one the offset zero.
var zoneLayouts = []string{"Z07:00", "Z07", "Z0700", " Z07:00", " Z07", " Z0700", " UTC"}

func (f *TimeFlag) Set(text string) error {
	if ago, err := time.ParseDuration(text); err == nil && ago > 0 {
		f.Time = time.Now().Add(-ago)
		return nil
	}
	if day, err := time.Parse(time.DateOnly, text); err == nil {
		f.Time = day
		return nil
	}

	for _, layout := range []string{"2006-01-02T15:04:05", time.DateTime, "2006-01-02T15:04", "2006-01-02 15:04"} {
		if _, err := time.Parse(layout, text); err == nil {
			return fmt.Errorf("the time zone is missing: write '%s UTC', or append an offset such as +01", text)
		}

		for _, zone := range zoneLayouts {
			if at, err := time.Parse(layout+zone, text); err == nil {
				f.Time = at
				return nil
			}
		}
	}
	return errors.New("write 2026-01-31T08:00:00Z, '2026-01-31 08:00:00+00', 2026-01-31, or 2h for two hours ago")
}

func (f *TimeFlag) String() string {
	if f.IsZero() {
		return ""
	}
	return f.Format(time.RFC3339)
}

func (f *TimeFlag) Type() string { return "time" }

// RefuseRepeats makes it an error to give one of the flags two values, of which only the last would count.
func RefuseRepeats(cmd *cobra.Command, names ...string) {
	for _, name := range names {
		f := cmd.Flags().Lookup(name)
		f.Value = &singleValue{Value: f.Value, kind: f.Value.Type()}
	}
}

type singleValue struct {
	flag.Value
	kind  string
	given *string
}

func (v *singleValue) Type() string { return v.kind }

func (v *singleValue) Set(text string) error {
	if v.given != nil && *v.given != text {
		return fmt.Errorf("it takes one value, and already has %q: run the command once for each", *v.given)
	}
	v.given = &text
	return v.Value.Set(text)
}

// CommandGroup adds subcommands to cmd, which prints its help if none is given.
func CommandGroup(cmd *cobra.Command, others ...*cobra.Command) *cobra.Command {
	cmd.Args = NoArgs
	cmd.RunE = func(cmd *cobra.Command, _ []string) error { return cmd.Help() }
	cmd.AddCommand(others...)
	return cmd
}

// NoArgs rejects positional arguments and suggests a similarly named subcommand.
func NoArgs(cmd *cobra.Command, args []string) error {
	if len(args) == 0 {
		return nil
	}

	text := fmt.Sprintf("unknown command %q", cmd.CommandPath()+" "+args[0])
	if cmd.HasSubCommands() {
		cmd.SuggestionsMinimumDistance = 2
		if near := cmd.SuggestionsFor(args[0]); len(near) > 0 {
			text += ": did you mean " + strings.Join(near, " or ") + "?"
		}
	} else {
		text = fmt.Sprintf("%s takes no arguments, but got %q", cmd.CommandPath(), args[0])
	}

	return Usagef("%s\nsee: %s --help", text, cmd.CommandPath())
}
