package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"

	"github.com/spf13/cobra"

	"walrelay/cmd/walrelay/internal/fleet"
	"walrelay/cmd/walrelay/internal/printer"
	"walrelay/cmd/walrelay/internal/replay"
	"walrelay/config"
	"walrelay/runner"
)

type fleetKey struct{}

// enterFleet makes a command act on all tables of the named pipeline's OUTBOX_TABLES.
func enterFleet(cmd *cobra.Command, name string) {
	cmd.SetContext(context.WithValue(context.WithValue(cmd.Context(), pipelineKey{}, name), fleetKey{}, true))
}

// actsOnFleet reports whether the command acts on all tables of OUTBOX_TABLES.
func actsOnFleet(ctx context.Context) bool { return ctx.Value(fleetKey{}) != nil }

// findFleet finds the tables of the selected OUTBOX_TABLES, of which there may be none. optional is
// passed to config.LoadAll.
func findFleet(ctx context.Context, optional ...string) (*fleet.Fleet, error) {
	all, _, err := config.LoadAll(os.Environ(), optional...)
	if err != nil {
		return nil, err
	}

	name := selectedPipeline(ctx)
	resolved := runner.Resolve(ctx, all, name)
	return fleet.New(templateOf(all, name), resolved.Pipelines, resolved.Errors)
}

// templateOf returns the pipeline whose OUTBOX_TABLES covers a selection that selectPipeline has accepted.
func templateOf(all []config.Pipeline, selection string) config.Pipeline {
	return all[slices.IndexFunc(all, func(p config.Pipeline) bool { return config.Selects(p.Name, selection) })]
}

// withFleet calls do for a fleet with at least one table, and adds the failed tables to its error. On a
// terminal it shows the progress, so do must write to standard error through line, and clear line
// before it writes to standard output.
func withFleet(cmd *cobra.Command, optional []string, do func(f *fleet.Fleet, line *replay.Line) error) error {
	f, err := findFleet(cmd.Context(), optional...)
	if err != nil {
		return err
	}
	if len(f.Tables) == 0 {
		return noTableError(selectedPipeline(cmd.Context()))
	}

	line := replay.NewLine(cmd.ErrOrStderr(), printer.IsTerminal(cmd.ErrOrStderr()))
	defer line.Clear()

	f.Progress = func(done, total int) { line.Set(fmt.Sprintf("%d of %d tables", done, total), false) }
	err = do(f, line)
	switch failed := f.Err(); {
	case failed == nil:
		return err
	case err == nil || errors.Is(err, errReported): // errReported would hide the failed tables
		return failed
	default:
		return errors.Join(err, failed)
	}
}

// withoutKafka lists the settings that a command does not need if it only uses PostgreSQL.
func withoutKafka() []string { return []string{"KAFKA_BROKERS"} }

// tableProgram returns the start of a suggested command for any one table of the fleet.
func tableProgram(f *fleet.Fleet) string {
	return "walrelay --pipeline " + f.Template.TablePipeline("SCHEMA.TABLE")
}

func pipelineNames(tables []config.Pipeline) (names []string) {
	for _, p := range tables {
		names = append(names, p.Name)
	}
	return names
}
