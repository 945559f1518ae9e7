// Command walrelay publishes a transactional outbox from PostgreSQL to Kafka.
package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"walrelay/cmd/walrelay/internal/printer"
	"walrelay/config"
)

// Exit codes, as the help lists them.
const (
	exitOK      = 0
	exitFailure = 1 // runtime failure
	exitConfig  = 2 // invalid flags or environment
)

func main() {
	os.Exit(execute(context.Background(), os.Args[1:], os.Stdout, os.Stderr))
}

// execute runs one command line and returns the exit code.
func execute(ctx context.Context, args []string, stdout, stderr io.Writer) int {
	root := newRoot()
	root.SetArgs(args)
	root.SetOut(stdout)
	root.SetErr(stderr)

	cmd, err := root.ExecuteContextC(ctx)
	if log, ok := root.ErrOrStderr().(*logQueue); ok { // a blocked log must not prevent the exit
		log.Finish(func() { printError(cmd, err, stderr) })
	} else {
		printError(cmd, err, stderr)
	}

	switch {
	case err == nil:
		return exitOK
	case errors.As(err, new(config.Problems)), errors.As(err, new(*usageError)):
		return exitConfig
	}
	return exitFailure
}

// printError prints the error with which a command has ended, if the command has not done so.
func printError(cmd *cobra.Command, err error, stderr io.Writer) {
	if err == nil || errors.Is(err, errReported) {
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
	case errors.As(err, new(*usageError)):
		fmt.Fprintf(stderr, "walrelay: %v\n", err)
	default:
		fmt.Fprintf(stderr, "walrelay: %s\n", printer.FoldList(stderr, withHints(cmd, err.Error())))
	}
}

// usageError is an invalid command line.
type usageError struct{ err error }

func (e *usageError) Error() string { return e.err.Error() }
func (e *usageError) Unwrap() error { return e.err }

func newRoot() *cobra.Command {
	root := commandGroup(&cobra.Command{
		Use:   "walrelay",
		Short: "Publishes a transactional outbox from PostgreSQL to Kafka",
		Long: `walrelay publishes events from a PostgreSQL outbox table to Kafka, by change data capture (logical
replication) or by polling. It is configured through environment variables.

Try it locally:

  walrelay demo

On your own servers:

  ADMIN=postgres://postgres@localhost:5432/shop
  DATABASE_URL=$ADMIN walrelay migrate up    # create the outbox table and the publication
  walrelay migrate role | psql "$ADMIN"      # create role walrelay with minimal privileges
  psql "$ADMIN" -c '\password walrelay'      # set its password, "secret" below
  export DATABASE_URL=postgres://walrelay:secret@localhost:5432/shop KAFKA_BROKERS=localhost:9092
  walrelay doctor                            # check the setup
  walrelay run

For an existing outbox table, start with "walrelay inspect". To replace Debezium, start with
"walrelay import debezium".

Most deployments need only these variables; "walrelay config" describes all of them:

  DATABASE_URL, KAFKA_BROKERS                 the servers (required)
  KAFKA_TLS, KAFKA_SASL_MECHANISM,
  KAFKA_SASL_USERNAME, KAFKA_SASL_PASSWORD    encryption and authentication for Kafka
  ROUTER_TOPIC                                topic names; by default one topic per event type
  KAFKA_TOPIC_PARTITIONS,
  KAFKA_TOPIC_REPLICATION_FACTOR              for the topics that the relay creates
  OUTBOX_RETENTION                            how long published rows are kept; by default forever
  REPLICATION_MAX_RETAINED_WAL                how much WAL the slot may retain
  HTTP_ADDR                                   metrics, probes and the status page

With OUTBOX_TABLES, commands such as pause and migrate cover all tables unless --pipeline names one,
and their JSON has the field pipeline. See docs/advanced/tenants.md#commands.

Exit codes:
  0  success, or a clean shutdown after SIGTERM or SIGINT
  1  runtime failure
  2  invalid flags or environment`,
		SilenceUsage:  true,
		SilenceErrors: true,
	})

	addSection(root, "Everyday commands", migrateCommand(), doctorCommand(), runCommand(), statusCommand(), deadLetterCommand(), configCommand())
	addSection(root, "Evaluating and migrating", demoCommand(), compareCommand(), inspectCommand(), importCommand())
	addSection(root, "Maintenance and recovery", auditCommand(), replayCommand(), pauseCommand(), resumeCommand(), slotCommand(), reshardCommand())
	root.AddCommand(tracedCommand(), logLevelCommand(), healthcheckCommand(), versionCommand())
	root.CompletionOptions.HiddenDefaultCmd = true

	pipeline := root.PersistentFlags().String("pipeline", "", "act on this `name` in RELAY_PIPELINES, or this schema.table of OUTBOX_TABLES")
	root.PersistentPreRunE = func(cmd *cobra.Command, args []string) error {
		escapeOutput(cmd, args)
		return selectPipeline(cmd, *pipeline)
	}

	root.SetFlagErrorFunc(func(cmd *cobra.Command, err error) error {
		return &usageError{fmt.Errorf("%w\nsee: %s --help", err, cmd.CommandPath())}
	})
	return root
}

// addSection adds commands that the help lists under one title.
func addSection(root *cobra.Command, title string, commands ...*cobra.Command) {
	root.AddGroup(&cobra.Group{ID: title, Title: title + ":"})
	for _, cmd := range commands {
		cmd.GroupID = title
	}
	root.AddCommand(commands...)
}

// commandGroup adds subcommands to cmd, which prints its help if none is given.
func commandGroup(cmd *cobra.Command, others ...*cobra.Command) *cobra.Command {
	cmd.Args = noArgs
	cmd.RunE = func(cmd *cobra.Command, _ []string) error { return cmd.Help() }
	cmd.AddCommand(others...)
	return cmd
}

// noArgs rejects positional arguments and suggests a similarly named subcommand.
func noArgs(cmd *cobra.Command, args []string) error {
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

	return &usageError{fmt.Errorf("%s\nsee: %s --help", text, cmd.CommandPath())}
}

// escapeOutput filters a command's standard output. Exempt are the commands that show only their
// own data, in colour or binary form, and those whose SQL is piped into psql.
func escapeOutput(cmd *cobra.Command, _ []string) {
	if !cmd.Hidden && !slices.Contains([]string{"demo", "compare", "print", "role", "inbox"}, cmd.Name()) {
		cmd.SetOut(printer.EscapingWriter{Raw: cmd.OutOrStdout()})
	}
}
