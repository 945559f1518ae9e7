package migrate

import (
	"io"

	"github.com/spf13/cobra"

	"walrelay/cmd/walrelay/internal/cli"
	"walrelay/migrations"
	"walrelay/outbox"
)

func newInboxCommand() *cobra.Command {
	var name string
	cmd := &cobra.Command{
		Use:         "inbox",
		Short:       "Print the SQL of a consumer's deduplication inbox; needs no database",
		Annotations: cli.ActsOn(cli.NoPipeline),
		Long: `Prints the SQL that installs or upgrades the inbox in a consumer's database, which needs no outbox.
Claims, failed events and grants are preserved. "walrelay migrate up --functions" also installs it.

The inbox has these functions:

  inbox_claim(consumer, event_id, topic, key, source)   true if new; call it in the effect's transaction
  inbox_set_aside(…)                                    stores a failed event and blocks its key
  inbox_next(consumer, after)                           returns the next failed event to retry
  inbox_backlog(consumer)                               counts the failed events, with the oldest's age
  inbox_prune_consumer(consumer, older_than)            deletes one consumer's old claims
  inbox_prune(older_than)                               deletes the old claims of all consumers
  inbox_positions(…)                                    lets the Go consumer rewind after a restore

An existing table is used unchanged. It needs a unique key on (consumer, event_id) or (event_id).
If the column that names the consumer has another name, rename it. Never narrow the table's key.

With a key on event_id alone, only one consumer can use the table. The prune functions need a column
processed_at. If your own job deletes old ids, also delete them from <table>_origin. On an existing
table, a claim in autocommit mode raises no error, so take care to call it in the event's transaction.

inbox_set_aside takes (consumer, event_id, topic, key, payload, headers, reason). The prune functions
delete up to 10,000 claims, or as many as their last argument "most" says, and return the number.

"walrelay inbox" lists, shows and discards the failed events.`,
		Example: `  walrelay migrate inbox | psql "$DATABASE_URL" -v ON_ERROR_STOP=1
  walrelay migrate inbox --table billing.handled_events | psql "$DATABASE_URL"`,
		Args: cli.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			table, err := outbox.ParseTable(name)
			if err != nil {
				return &cli.UsageError{Err: err}
			}

			sql, err := migrations.Inbox(table)
			if err != nil {
				return &cli.UsageError{Err: err}
			}

			_, err = io.WriteString(cmd.OutOrStdout(), sql)
			return err
		},
	}

	cmd.Flags().StringVar(&name, "table", "public.inbox", "inbox table, as schema.table; also prefixes the function names")
	return cmd
}
