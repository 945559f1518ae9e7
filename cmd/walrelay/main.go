// Command walrelay publishes a transactional outbox from PostgreSQL to Kafka.
package main

import (
	"context"
	"io"
	"os"
	"slices"

	"github.com/spf13/cobra"

	"walrelay/cmd/walrelay/internal/accept"
	"walrelay/cmd/walrelay/internal/audit"
	"walrelay/cmd/walrelay/internal/cli"
	"walrelay/cmd/walrelay/internal/compare"
	"walrelay/cmd/walrelay/internal/config"
	"walrelay/cmd/walrelay/internal/deadletters"
	"walrelay/cmd/walrelay/internal/demo"
	"walrelay/cmd/walrelay/internal/doctor"
	"walrelay/cmd/walrelay/internal/events"
	"walrelay/cmd/walrelay/internal/failedevents"
	"walrelay/cmd/walrelay/internal/healthcheck"
	"walrelay/cmd/walrelay/internal/ignored"
	"walrelay/cmd/walrelay/internal/importer"
	"walrelay/cmd/walrelay/internal/inspect"
	"walrelay/cmd/walrelay/internal/loglevel"
	"walrelay/cmd/walrelay/internal/migrate"
	"walrelay/cmd/walrelay/internal/pause"
	"walrelay/cmd/walrelay/internal/printer"
	"walrelay/cmd/walrelay/internal/replay"
	"walrelay/cmd/walrelay/internal/reshard"
	"walrelay/cmd/walrelay/internal/run"
	"walrelay/cmd/walrelay/internal/selection"
	"walrelay/cmd/walrelay/internal/slots"
	"walrelay/cmd/walrelay/internal/status"
	versioncmd "walrelay/cmd/walrelay/internal/version"
	buildversion "walrelay/internal/version"
)

// version is set by the linker (Makefile, Dockerfile, packaging).
var version string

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
	if log, ok := root.ErrOrStderr().(*cli.LogQueue); ok { // a blocked log must not prevent the exit
		log.Finish(func() { cli.PrintError(cmd, err, stderr) })
	} else {
		cli.PrintError(cmd, err, stderr)
	}

	return cli.ExitCode(err)
}

func newRoot() *cobra.Command {
	root := cli.CommandGroup(&cobra.Command{
		Use:   "walrelay",
		Short: "Publishes a transactional outbox from PostgreSQL to Kafka",
		Long: `walrelay publishes events from a PostgreSQL outbox table to Kafka, by change data capture (logical
replication) or by polling. It is configured through environment variables.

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
		Example: `  walrelay demo                              # try it locally
  # On your own servers:
  ADMIN=postgres://postgres@localhost:5432/shop
  DATABASE_URL=$ADMIN walrelay migrate up    # create the outbox table and the publication
  walrelay migrate role | psql "$ADMIN"      # create role walrelay with minimal privileges
  psql "$ADMIN" -c '\password walrelay'      # set its password, "secret" below
  export DATABASE_URL=postgres://walrelay:secret@localhost:5432/shop KAFKA_BROKERS=localhost:9092
  walrelay doctor                            # check the setup
  walrelay run`,
		SilenceUsage:  true,
		SilenceErrors: true,
	})

	release := buildversion.Resolve(version)
	addSection(root, "Everyday commands",
		migrate.Command(), doctor.Command(), run.Command(release), status.Command(release), events.Command(), deadletters.Command(),
		failedevents.Command(), config.Command())
	addSection(root, "Evaluating and migrating", demo.Command(release), compare.Command(), inspect.Command(), importer.Command())
	addSection(root, "Maintenance and recovery", audit.Command(), replay.Command(), pause.Command(), pause.ResumeCommand(), slots.Command(), reshard.Command(),
		accept.Command(), ignored.ReleaseCommand())
	root.AddCommand(compare.TracedCommand(release), loglevel.Command(), healthcheck.Command(), versioncmd.Command(release))
	root.CompletionOptions.HiddenDefaultCmd = true
	cli.PutExamplesFirst(root)

	pipeline := root.PersistentFlags().String("pipeline", "", "act on this `name` in RELAY_PIPELINES, or this schema.table of OUTBOX_TABLES")
	root.PersistentPreRunE = func(cmd *cobra.Command, _ []string) error {
		escapeOutput(cmd)
		if err := cli.IgnoreServiceVariables(cmd); err != nil {
			return err
		}
		return selection.Apply(cmd, *pipeline)
	}

	root.SetFlagErrorFunc(func(cmd *cobra.Command, err error) error {
		return cli.Usagef("%w\nsee: %s --help", err, cmd.CommandPath())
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

// escapeOutput filters a command's standard output. Exempt are the commands that show only their
// own data, in colour or binary form, and those whose SQL is piped into psql.
func escapeOutput(cmd *cobra.Command) {
	if !cmd.Hidden && !slices.Contains([]string{"demo", "compare", "print", "role", "inbox"}, cmd.Name()) {
		cmd.SetOut(printer.EscapingWriter{Raw: cmd.OutOrStdout()})
	}
}
