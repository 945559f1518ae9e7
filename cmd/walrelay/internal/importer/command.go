package importer

import (
	"context"
	"fmt"
	"os"

	"github.com/jackc/pgx/v5"
	"github.com/spf13/cobra"

	"walrelay/cmd/walrelay/internal/cli"
)

func Command() *cobra.Command {
	var worker string
	cmd := &cobra.Command{
		Use:   "debezium FILE",
		Short: "Translate a Debezium outbox connector into walrelay settings",
		Long: `Translates the configuration of a Debezium outbox connector into settings for walrelay.

It reads a Kafka Connect connector (REST JSON, also with ?expand=info; a curl command or .http file;
.properties; Strimzi YAML; MSK Connect's describe-connector) or Debezium Server's configuration
(application.properties; DEBEZIUM_* variables), up to 1 MiB, or 64 KiB for a shell script; - is
standard input. It prints the settings on standard output, and on standard error a report that classifies
each property as translated, not needed, manual (you must do what it says) or unsupported. Secrets
are named, but not printed.

It never executes the file or connects to a host named in it. If DATABASE_URL is set, it also checks
the table, slot and publication there, read-only. A connector that routes decoded logical messages
needs that check, because a table declares the messages' fields; the report prints its definition.

Exit code 0 means that the records will be identical to Debezium's. Exit code 1 means that they would
differ, that the connector also prunes the outbox, or that a file or the database could not be read.

These parts of a configuration are translated, and all others are refused:

  - Converters: String, JSON with or without schemas, ByteArray, BinaryData and SimpleHeader. Those
    that the connector inherits need --worker.
  - Transforms: EventRouter, followed by RegexRouter or InsertHeader; Filter; and
    DecodeLogicalDecodingMessageContent for one literal prefix.
  - Predicates: TopicNameMatches, if it selects whole tables.
  - snapshot.mode: initial and when_needed, which both snapshot once, no_data and never.
  - Type modes, topic creation, compression (none by default), exactly-once, PEM stores, and Kerberos
    with a keytab.

Raw .message records, column filters, delegation tokens and a heartbeat query that changes the outbox
are refused too. A file can have 1,000 tables, and a connector 5,000 properties. Unset properties have
the defaults of Debezium 3.8. Those that Debezium 2.0 removed are translated only if the configuration
has database.server.name in place of topic.prefix.

Confluent Cloud's PostgresCdcSourceV2 and PostgresCdcSource get that service's defaults, and need no
--worker. The formats JSON and STRING are translated, and after.state.only=true is refused. At the
cutover, pause and delete such a connector in Confluent Cloud.`,
		Example: `  walrelay import debezium connector.json --worker connect-distributed.properties > relay.env
  curl -s localhost:8083/connectors/outbox | walrelay import debezium - > relay.env`,
		Args: func(cmd *cobra.Command, args []string) error {
			if len(args) != 1 {
				return cli.Usagef("import debezium takes one file, or - for standard input\nsee: %s --help", cmd.CommandPath())
			}
			if args[0] == "-" && worker == "-" {
				return cli.Usagef("only one of FILE and --worker can be standard input")
			}
			return nil
		},
		RunE: func(cmd *cobra.Command, args []string) error { return runImport(cmd, args[0], worker) },
	}

	cmd.Flags().StringVar(&worker, "worker", "", "the Kafka Connect worker's configuration `file`, for inherited converters and the brokers")
	return cli.CommandGroup(&cobra.Command{
		Use:         "import",
		Short:       "Translate a Debezium configuration into walrelay settings",
		Annotations: cli.ActsOn(cli.NoPipeline),
		Long:        "Translates the configuration of the relay that walrelay replaces, and reports any differences.",
		Example:     `  walrelay import debezium connector.json > relay.env`,
	}, cmd)
}

func runImport(cmd *cobra.Command, path, workerPath string) error {
	file, err := parseImport(cmd, path)
	if err != nil {
		return err
	}

	var worker *File
	if workerPath != "" {
		worker, err = parseImport(cmd, workerPath)
		if err != nil {
			return err
		}
	}

	ctx, cancel := context.WithCancel(cmd.Context())
	defer cancel()

	var conn *pgx.Conn
	if os.Getenv("DATABASE_URL") != "" || os.Getenv("DATABASE_URL_FILE") != "" {
		conn, err = cli.ConnectReadOnly(ctx)
		if err != nil {
			return err
		}
		defer conn.Close(ctx)
	}

	result, err := translateFile(ctx, file, worker, conn)
	if err != nil {
		return err
	}

	if _, err := fmt.Fprint(cmd.OutOrStdout(), result.Env()); err != nil {
		return fmt.Errorf("write the settings: %w", err)
	}

	fmt.Fprint(cmd.ErrOrStderr(), result.Report())
	return cli.ExitStatus(result.Identical())
}

func parseImport(cmd *cobra.Command, path string) (*File, error) {
	if path == "-" {
		return parseConfig("standard input", cmd.InOrStdin())
	}

	f, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer f.Close()

	return parseConfig(path, f)
}
