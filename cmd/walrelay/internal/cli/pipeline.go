package cli

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"strings"

	"github.com/spf13/cobra"

	"walrelay/config"
	"walrelay/runner/supervisor"
)

// IsTable reports whether a pipeline was created by OUTBOX_TABLES. Other names have no dot.
func IsTable(pipeline string) bool { return strings.Contains(pipeline, ".") }

// SplitSelection parses the value of --pipeline: name, schema.table or name/schema.table.
func SplitSelection(selection string) (name, table string) {
	name, table, both := strings.Cut(selection, "/")
	if !both && IsTable(selection) {
		return "", selection
	}
	return strings.ToLower(name), table
}

// EnterPipeline replaces the process environment with that of p, so that commands and their child
// processes read ordinary variables.
func EnterPipeline(cmd *cobra.Command, p config.Pipeline) error {
	os.Clearenv()
	for _, entry := range p.Environ {
		key, value, _ := strings.Cut(entry, "=")
		if err := os.Setenv(key, value); err != nil {
			return fmt.Errorf("set %q: %w", key, err)
		}
	}

	SelectPipeline(cmd, p.Name)
	return nil
}

type pipelineKey struct{}

// SelectedPipeline returns the pipeline that the command acts on, or "".
func SelectedPipeline(ctx context.Context) string {
	name, _ := ctx.Value(pipelineKey{}).(string)
	return name
}

// Program returns the start of a suggested command, including the selected pipeline.
func Program(ctx context.Context) string { return supervisor.Program(SelectedPipeline(ctx)) }

// WithHints adds the selected pipeline to the commands that a message suggests.
func WithHints(cmd *cobra.Command, message string) string {
	if cmd == nil || cmd.Context() == nil {
		return message
	}
	return supervisor.Hints(SelectedPipeline(cmd.Context()), message)
}

// SelectPipeline records the pipeline that the command acts on, without changing the environment.
func SelectPipeline(cmd *cobra.Command, name string) {
	cmd.SetContext(context.WithValue(cmd.Context(), pipelineKey{}, name))
}

// TablesOf returns OUTBOX_TABLES or, if that is unset, OUTBOX_TABLE.
func TablesOf(cfg config.Config) string {
	return cmp.Or(strings.Join(cfg.Pipelines.Tables, ","), cfg.Outbox.Table)
}
