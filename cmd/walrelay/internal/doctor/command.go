package doctor

import (
	"context"
	"errors"
	"os"

	"github.com/spf13/cobra"

	"walrelay/cmd/walrelay/internal/cli"
	"walrelay/cmd/walrelay/internal/client"
	"walrelay/runner/status"
)

func Command() *cobra.Command {
	var asJSON, showValues bool
	cmd := &cobra.Command{
		Use:         "doctor",
		Short:       "Check the settings, PostgreSQL and Kafka, and print fixes",
		Annotations: cli.ActsOn(cli.AllPipelines),
		Long: `Checks what "walrelay run" needs with the current environment: the settings, PostgreSQL (table,
publication and slot), Kafka and the schema registry. It prints the fix below each problem.

Each check reports ok, warn, fail, or skip if it is not needed or could not be performed.
The output ends with the open items of the production checklist, which do not affect the exit code.

It also warns if events have waited for over a minute, or if the relay on HTTP_ADDR is stopped
by an error.

It commits no changes. It tests writes in a transaction that it rolls back, so triggers on the
outbox fire. The exit code is 1 if any check fails.

warn means that the relay would publish, but with a risk or a limitation on which you should act. fail
means that it would not publish some or all events, or that the SQL functions are unsafe. todo is an item
of the checklist, or a feature that your table or settings rule out. An ok that begins with "note:" is
worth knowing, but needs no action.

A step of a fix begins with psql> (run it as an administrator in the outbox's database), $ (run it in a
shell), set (change the relay's variable), or do or then (follow it by hand).

The test of writes uses a published row, or else a pending one, even while a relay is active. Any
effect of a trigger that is not transactional remains. If the slot is older than its publication,
doctor reads changes without advancing the slot, which resets its inactive_since. On Kafka, it obtains
a producer id and reads recent records, but creates no topics.

Before a cutover, it builds the records of the latest rows, and compares them with up to about 10,000
recent records of the earlier publisher. It ignores trace headers, headers that only the relay adds,
the formatting of JSON, and records that Kafka may have removed. It cannot compare Avro or Protobuf.

It checks RELAY_DEAD_LETTER_TOPIC and up to 200 topics of the 1,000 oldest pending and the 1,000 latest
rows, and validates no payloads. With an empty outbox, it cannot test triggers or schemas, so run it
again after the first insert. Without a running relay, the age of events can be unknown or too low:
with keep or logical messages, and if the table is locked or has no created_at. The check of the
brokers' clock needs Kafka 3.3 with KRaft and the Describe ACL on the cluster, and you can ignore its
skip.`,
		Example: `  walrelay doctor
  walrelay doctor --json | jq -r '.findings[] | select(.status == "fail") | .text'`,
		Args: cli.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			out := cmd.OutOrStdout()
			fs := &findingsPrinter{Out: out, counts: make(map[Status]int)}
			findings := []Finding{}
			checklist := []Finding{}
			running := observe(cmd.Context(), func() []Running { return fetchRunning(cmd.Context()) })
			passed := true
			runAll(cmd.Context(), os.Environ(), cli.SelectedPipeline(cmd.Context()), running, func(f Finding) {
				passed = passed && f.Status != Fail
				if showValues {
					f.Text += f.values
				}

				switch {
				case f.Status == ToDo:
					checklist = append(checklist, f)
				case asJSON, f.Groupable(): // a group is complete only after its last table
					findings = append(findings, f)
				default:
					fs.PrintGrouped(findings)
					findings = nil
					fs.Print(f)
				}
			})

			if asJSON {
				return errors.Join(printJSON(out, passed, findings, checklist), cli.ExitStatus(passed))
			}

			fs.PrintGrouped(findings)
			err := fs.Summary()
			fs.PrintGrouped(checklist)
			return errors.Join(err, cli.ExitStatus(passed))
		},
	}

	cmd.Flags().BoolVar(&asJSON, "json", false, "print one JSON object")
	cmd.Flags().BoolVar(&showValues, "show-values", false, "show up to 200 bytes of the keys, payloads and headers that differ")
	return cmd
}

// fetchRunning returns the relays of the process on HTTP_ADDR, if one answers and serves this outbox.
func fetchRunning(ctx context.Context) (running []Running) {
	c, err := client.Load()
	if err != nil {
		return nil
	}
	s, err := c.Status(ctx, status.View{})
	if err != nil {
		return nil
	}

	reports := s.Pipelines
	if reports == nil {
		reports = []status.Report{s}
	}
	for _, r := range reports {
		running = append(running, Running{Status: r.Status, Pipeline: r.Pipeline, Database: r.Database})
	}
	return running
}
