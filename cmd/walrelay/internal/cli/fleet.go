package cli

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"

	"github.com/spf13/cobra"

	"walrelay/cmd/walrelay/internal/fleet"
	"walrelay/cmd/walrelay/internal/printer"
	"walrelay/cmd/walrelay/internal/progress"
	"walrelay/config"
	"walrelay/runner/supervisor"
)

type fleetKey struct{}

// EnterFleet makes a command act on all tables of the named pipeline's OUTBOX_TABLES.
func EnterFleet(cmd *cobra.Command, name string) {
	cmd.SetContext(context.WithValue(context.WithValue(cmd.Context(), pipelineKey{}, name), fleetKey{}, true))
}

// ActsOnFleet reports whether the command acts on all tables of OUTBOX_TABLES.
func ActsOnFleet(ctx context.Context) bool { return ctx.Value(fleetKey{}) != nil }

// FindFleet finds the tables of the selected OUTBOX_TABLES, of which there may be none. optional is
// passed to config.LoadAll.
func FindFleet(ctx context.Context, optional ...string) (*fleet.Fleet, error) {
	all, _, err := config.LoadAll(os.Environ(), optional...)
	if err != nil {
		return nil, err
	}

	name := SelectedPipeline(ctx)
	resolved := supervisor.Resolve(ctx, all, name)
	return fleet.New(TemplateOf(all, name), resolved.Pipelines, resolved.Errors)
}

// TemplateOf returns the pipeline whose OUTBOX_TABLES covers a selection that package selection has accepted.
func TemplateOf(all []config.Pipeline, selection string) config.Pipeline {
	return all[slices.IndexFunc(all, func(p config.Pipeline) bool { return config.Selects(p.Name, selection) })]
}

// WithFleet calls do for a fleet with at least one table, and adds the failed tables to its error. On a
// terminal it shows the progress, so do must write to standard error through line, and clear line
// before it writes to standard output.
func WithFleet(cmd *cobra.Command, optional []string, do func(f *fleet.Fleet, line *progress.Line) error) error {
	f, err := FindFleet(cmd.Context(), optional...)
	if err != nil {
		return err
	}
	if len(f.Tables) == 0 {
		return NoTableError(SelectedPipeline(cmd.Context()))
	}

	line := progress.NewLine(cmd.ErrOrStderr(), printer.IsTerminal(cmd.ErrOrStderr()))
	defer line.Clear()

	f.Progress = func(done, total int) { line.Set(fmt.Sprintf("%d of %d tables", done, total), false) }
	err = do(f, line)
	switch failed := f.Err(); {
	case failed == nil:
		return err
	case err == nil || errors.Is(err, ErrReported): // ErrReported would hide the failed tables
		return failed
	default:
		return errors.Join(err, failed)
	}
}

// TableProgram returns the start of a suggested command for any one table of the fleet.
func TableProgram(f *fleet.Fleet) string {
	return "walrelay --pipeline " + f.Template.TablePipeline("SCHEMA.TABLE")
}

// NoTableError reports that OUTBOX_TABLES matches no table for a selection.
func NoTableError(selection string) error {
	if selection == "" {
		return errors.New("no table matches OUTBOX_TABLES: create a matching schema, then run walrelay migrate up")
	}
	return fmt.Errorf("--pipeline: OUTBOX_TABLES matches no table for %q: walrelay status lists the pipelines", selection)
}
