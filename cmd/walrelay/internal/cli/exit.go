// Package cli holds what the commands share: exit codes, flags, logs, signals, connections and the selected pipeline.
package cli

import (
	"errors"
	"fmt"
	"io"
	"os"

	"github.com/jackc/pgx/v5/pgconn"
	"github.com/spf13/cobra"

	"walrelay/cmd/walrelay/internal/printer"
	"walrelay/config"
	"walrelay/postgres"
)

// ExitStatus returns the result of a command that has already printed whether it passed.
func ExitStatus(passed bool) error {
	if passed {
		return nil
	}
	return ErrReported
}

// ErrReported exits with a failure code without printing another message.
var ErrReported = errors.New("")

// Exit codes, as the help lists them.
const (
	ExitOK      = 0
	ExitFailure = 1 // runtime failure
	ExitConfig  = 2 // invalid flags or environment
)

// UsageError is an invalid command line.
type UsageError struct{ Err error }

func (e *UsageError) Error() string { return e.Err.Error() }

func (e *UsageError) Unwrap() error { return e.Err }

// Usagef formats a UsageError as fmt.Errorf does.
func Usagef(format string, args ...any) error { return &UsageError{Err: fmt.Errorf(format, args...)} }

// PrintError prints the error with which a command has ended, if the command has not done so.
func PrintError(cmd *cobra.Command, err error, stderr io.Writer) {
	if err == nil || errors.Is(err, ErrReported) {
		return
	}
	stderr = errorOutput(cmd, os.Environ(), printer.EscapingWriter{Raw: stderr})

	var problems config.Problems
	switch {
	case errors.As(err, &problems):
		fmt.Fprintf(stderr, "walrelay: the configuration has %s; \"walrelay config\" lists every variable:\n", printer.Count(len(problems), "problem"))
		for _, p := range problems {
			fmt.Fprintln(stderr, printer.FoldList(stderr, "  "+p.Error()))
		}
	case errors.As(err, new(*UsageError)):
		fmt.Fprintf(stderr, "walrelay: %v\n", err)
	default:
		fmt.Fprintf(stderr, "walrelay: %s\n", printer.FoldList(stderr, WithHints(cmd, err.Error())))
	}

	// Most commands print no warnings about the settings, but these may be the cause.
	if errors.As(err, new(*pgconn.ConnectError)) || postgres.IsAuthenticationFailure(err) {
		for _, warning := range config.UnreadDatabaseVariables(os.Environ()) {
			fmt.Fprintln(stderr, "walrelay:", warning)
		}
	}
}

// ExitCode returns the exit code for the result of a command.
func ExitCode(err error) int {
	switch {
	case err == nil:
		return ExitOK
	case errors.As(err, new(config.Problems)), errors.As(err, new(*UsageError)):
		return ExitConfig
	}
	return ExitFailure
}
