package inspect

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"strings"

	"github.com/jackc/pgx/v5"
	"github.com/spf13/cobra"

	"walrelay/cmd/walrelay/internal/cli"
	"walrelay/cmd/walrelay/internal/printer"
	"walrelay/outbox"
)

func Command() *cobra.Command {
	var env, asJSON bool
	cmd := &cobra.Command{
		Use:         "inspect [table]",
		Short:       "Find an existing outbox table and propose settings for it (read-only)",
		Annotations: cli.ActsOn(cli.WholeDatabase),
		Long: `Without an argument, lists the tables that look like an outbox. For one table, shows the column
mapping, row counts by state, problems, warnings, a preview of the Kafka records and the proposed
settings. It changes nothing and publishes nothing.

Only DATABASE_URL is required. Other settings in the environment, such as OUTBOX_PENDING or
ROUTER_TOPIC, override the guesses in the report, but not in the output of --env. Without them, the
preview shows the records that the settings of --env yield.

--env prints only the settings, as a file for a shell (set -a; . ./relay.env), Docker's --env-file or
systemd's EnvironmentFile. Open questions and warnings go to standard error: read them.

It recognizes the tables of ABP, Axon, CAP, Debezium, django-outbox-pattern, eShop, MassTransit, Rails
Event Store, sbmt-outbox, Symfony Messenger and Watermill. In Debezium's tables, it leaves unused the
columns that Debezium ignores. It refuses views, foreign tables, and the tables of Eventuate Tram,
Gruelbox, Namastack Outbox, NServiceBus, outboxer, Spring Modulith, Watermill's forwarder and
Wolverine. Write those events to walrelay's default table instead.

A mark can be a time, a status, a flag such as Y or 1, or a soft deletion such as deleted_at. The relay
cannot write a time as a number, so for such a column a constant is suggested. If rows with a numeric
status are unknown, set OUTBOX_PENDING and OUTBOX_PUBLISHED, and run the command again. The time zone
of a timestamp column is estimated from the newest 100 rows, and one west of the database's shows only
once rows are published. If another program's slot streams the table, the mark is only suggested,
because the column may belong to a consumer.`,
		Example: `  walrelay inspect
  walrelay inspect shop.events
  walrelay inspect shop.events --env > relay.env`,
		Args: func(cmd *cobra.Command, args []string) error {
			if len(args) > 1 {
				return cli.Usagef("inspect takes at most one table, but got %q\nsee: %s --help", args, cmd.CommandPath())
			}
			return nil
		},
		RunE: func(cmd *cobra.Command, args []string) error {
			if env && asJSON {
				return cli.Usagef("--env and --json cannot be combined")
			}
			v := inspectPrinter{out: cmd.OutOrStdout(), err: printer.EscapingWriter{Raw: cmd.ErrOrStderr()}, env: env, json: asJSON}
			return v.inspect(cmd.Context(), strings.Join(args, ""))
		},
	}

	cmd.Flags().BoolVar(&env, "env", false, "print only the settings, as NAME=value")
	cmd.Flags().BoolVar(&asJSON, "json", false, "print as JSON")
	return cmd
}

// inspectPrinter runs inspect and prints its results.
type inspectPrinter struct {
	out, err  io.Writer
	env, json bool
	listed    bool // the candidate list already showed the table's name
}

func (p *inspectPrinter) inspect(ctx context.Context, table string) (err error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()

	conn, err := cli.ConnectReadOnly(ctx)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, conn.Close(context.WithoutCancel(ctx))) }()

	if table == "" {
		table, err = p.choose(ctx, conn)
		if err != nil {
			return err
		}
		if table == "" {
			return nil
		}
	}

	r, err := inspectTable(ctx, conn, table, os.Environ())
	if err != nil {
		return err
	}
	if r.Refused == "" {
		r.Preview(ctx, conn, os.Environ())
	}

	return p.report(r)
}

// choose lists the candidate tables. If one is the likeliest, it returns that name.
func (p *inspectPrinter) choose(ctx context.Context, conn *pgx.Conn) (string, error) {
	all, err := findCandidates(ctx, conn, os.Environ())
	if err != nil {
		return "", err
	}

	names := likeliest(all)
	switch {
	case p.json: // always a list, so that scripts get one format
		return "", printer.IndentedJSON(p.out, append([]Candidate{}, all...))
	case p.env && len(names) == 0:
		text := "no table of this database looks like an outbox: name yours, as in walrelay inspect shop.events --env"
		for _, c := range all {
			if c.Refused == "" {
				text += fmt.Sprintf("\n%s has %s, but generic column names", c.Name, c.Evidence)
			} else {
				text += fmt.Sprintf("\n%s cannot be published: %s", c.Name, c.Refused)
			}
		}
		return "", errors.New(text)
	case p.env && len(names) > 1:
		return "", fmt.Errorf("%d tables look like an outbox: name one of %s", len(names), strings.Join(names, ", "))
	case !p.env:
		printCandidates(p.out, all)
	}

	if len(names) != 1 {
		return "", nil
	}

	p.listed = len(all) == 1
	return names[0], nil
}

// report prints the report. It returns an error if the table cannot be published.
func (p *inspectPrinter) report(r *Report) error {
	if p.json {
		if err := printer.IndentedJSON(p.out, r); err != nil {
			return err
		}
	}

	if r.Refused != "" {
		return fmt.Errorf("%s cannot be published: %s", r.Name, r.Refused)
	}

	switch {
	case p.json:
		return nil
	case p.env:
		if _, err := outbox.ParseTable(r.Name); err != nil {
			return fmt.Errorf("OUTBOX_TABLE cannot express this table name: %w", err)
		}

		lines, err := envFile(r.Settings)
		if err != nil {
			return err
		}

		fmt.Fprint(p.out, lines)
		printQuestions(p.err, r.Settings)

		var advice strings.Builder
		printAdvice(&advice, r)
		advice.WriteString(nextStepsText)

		// Print the advice as comments, so that the environment file stays valid if 2>&1 adds it.
		for line := range strings.Lines(advice.String()) {
			fmt.Fprintln(p.err, strings.TrimSpace("# "+line))
		}
		return nil
	}

	printInspection(p.out, r, p.listed)
	return nil
}
