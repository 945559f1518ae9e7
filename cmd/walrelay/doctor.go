package main

import (
	"context"
	"errors"
	"os"

	"github.com/spf13/cobra"

	"walrelay/cmd/walrelay/internal/doctor"
	"walrelay/cmd/walrelay/internal/printer"
	"walrelay/config"
)

func doctorCommand() *cobra.Command {
	var asJSON bool
	cmd := &cobra.Command{
		Use:         "doctor",
		Short:       "Check the settings, PostgreSQL and Kafka, and print fixes",
		Annotations: actsOn(allPipelines),
		Long: `Checks what "walrelay run" needs with the current environment: the settings, PostgreSQL (table,
publication and slot), Kafka and the schema registry. Each check reports ok, warn, fail, or skip if
it is not needed or could not be performed. Fixes are printed below the check.
The output ends with the open items of the production checklist, which do not affect the exit code.

It also warns if events have waited for over a minute, or if the relay on HTTP_ADDR is stopped
by an error.

It commits no changes. It tests writes in a transaction that it rolls back, so triggers on the
outbox fire. The exit code is 1 if any check fails.`,
		Example: `  walrelay doctor
  walrelay doctor --json | jq -r '.findings[] | select(.status == "fail") | .text'`,
		Args: noArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			out := cmd.OutOrStdout()
			fs := &printer.Findings{Out: out}
			findings := []doctor.Finding{}
			checklist := []doctor.Finding{}
			running := doctor.Observe(cmd.Context(), func() []doctor.Running { return fetchRunning(cmd.Context()) })
			passed := doctor.RunAll(cmd.Context(), os.Environ(), selectedPipeline(cmd.Context()), running, func(f doctor.Finding) {
				switch {
				case f.Status == doctor.ToDo:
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
				return errors.Join(printer.FindingsJSON(out, passed, findings, checklist), exitStatus(passed))
			}

			fs.PrintGrouped(findings)
			err := fs.Summary()
			fs.PrintGrouped(checklist)
			return errors.Join(err, exitStatus(passed))
		},
	}

	cmd.Flags().BoolVar(&asJSON, "json", false, "print one JSON object")
	return cmd
}

// fetchRunning returns the relays of the process on HTTP_ADDR, if one answers and serves this outbox.
func fetchRunning(ctx context.Context) (running []doctor.Running) {
	cfg, _, err := config.Load(withPrefix(os.Environ(), "HTTP_ADDR="), "DATABASE_URL", "KAFKA_BROKERS")
	if err != nil {
		return nil
	}
	s, err := fetchView(ctx, cfg.HTTP, printer.View{})
	if err != nil {
		return nil
	}

	reports := s.Pipelines
	if reports == nil {
		reports = []printer.StatusReport{s}
	}
	for _, r := range reports {
		running = append(running, doctor.Running{Status: r.Status, Pipeline: r.Pipeline, Database: r.Database})
	}
	return running
}

func exitStatus(passed bool) error {
	if passed {
		return nil
	}
	return errReported
}

// errReported exits with a failure code without printing another message.
var errReported = errors.New("")
