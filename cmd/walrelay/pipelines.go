package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/url"
	"os"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"walrelay/config"
	"walrelay/runner"
)

// selectPipeline implements --pipeline.
func selectPipeline(cmd *cobra.Command, selection string) error {
	if cmd.HasSubCommands() || cmd.Hidden {
		return nil
	}
	s := scopeOf(cmd)
	if s == noPipeline {
		if selection != "" {
			return &usageError{fmt.Errorf("%s does not take --pipeline", cmd.CommandPath())}
		}
		return nil
	}

	name, table := splitSelection(selection)
	needsPipeline := table != "" || (!s.spansPipelines() && s != wholeDatabase)
	if names := config.PipelineNames(os.Environ()); name == "" && needsPipeline && len(names) > 0 {
		if len(names) > 1 {
			return &usageError{fmt.Errorf("%s acts on one pipeline: add --pipeline with one of %s", cmd.CommandPath(), strings.Join(names, ", "))}
		}
		name = names[0]
	}

	chosen, err := findPipeline(name, s)
	if err != nil {
		return err
	}

	discovers := config.Discovers(chosen.Environ)
	switch {
	case table != "" && !discovers && s != runningRelay:
		return &usageError{fmt.Errorf("--pipeline: %q is a table, which requires OUTBOX_TABLES", table)}
	case table != "" || discovers:
		return selectTables(cmd, s, chosen, table)
	case name != "":
		return enterPipeline(cmd, chosen)
	}
	return nil
}

// findPipeline returns the environment of a pipeline of RELAY_PIPELINES, or that of the process if name is empty.
func findPipeline(name string, s scope) (config.Pipeline, error) {
	p := config.Pipeline{Name: name, Environ: os.Environ()}
	names := config.PipelineNames(p.Environ)
	switch {
	case name == "":
		return p, nil
	case len(names) == 0 && config.Discovers(p.Environ):
		return p, &usageError{fmt.Errorf("--pipeline: %q is not a table of OUTBOX_TABLES: write schema.table", name)}
	case len(names) == 0 && s != runningRelay:
		return p, &usageError{errors.New("--pipeline requires RELAY_PIPELINES, which is not set")}
	case len(names) > 0 && !slices.Contains(names, name):
		return p, &usageError{fmt.Errorf("--pipeline: %q is not in RELAY_PIPELINES: use one of %s", name, strings.Join(names, ", "))}
	}

	var problems config.Problems
	p.Environ, problems = config.PipelineEnv(p.Environ, name)
	problems = append(problems, config.ValidateNames(names)...)
	if len(problems) > 0 && s != runningRelay {
		return p, problems
	}
	return p, nil
}

// selectTables makes a command act on one table of a pipeline's OUTBOX_TABLES, or on all of them if table is empty.
func selectTables(cmd *cobra.Command, s scope, p config.Pipeline, table string) error {
	name := p.Name
	if table != "" {
		name = p.TablePipeline(table)
	}

	switch {
	case s == wholeDatabase && table == "":
		return enterPipeline(cmd, p)
	case s.spansPipelines():
		cmd.SetContext(context.WithValue(cmd.Context(), pipelineKey{}, name))
	case s == shardableTable:
		return &usageError{errors.New("tables of OUTBOX_TABLES cannot be sharded: first give the table its own pipeline in RELAY_PIPELINES")}
	case s == eachTable:
		cmd.RunE = migrateTables(name, cmd.RunE)
	case table != "":
		cmd.RunE = forTable(name, cmd.RunE)
	case s == oneTable:
		return &usageError{fmt.Errorf("this command acts on one table: add --pipeline %s, as listed by walrelay status", p.TablePipeline("SCHEMA.TABLE"))}
	case cmd.Flags().Changed("pipeline") && cmd.Flag("pipeline").Value.String() == "": // probably an unset shell variable
		return &usageError{errors.New("--pipeline is empty: name a table, or omit the flag to act on all tables of OUTBOX_TABLES")}
	default:
		enterFleet(cmd, name)
	}

	return nil
}

// isTable reports whether a pipeline was created by OUTBOX_TABLES. Other names have no dot.
func isTable(pipeline string) bool { return strings.Contains(pipeline, ".") }

// splitSelection parses the value of --pipeline: name, schema.table or name/schema.table.
func splitSelection(selection string) (name, table string) {
	name, table, both := strings.Cut(selection, "/")
	if !both && isTable(selection) {
		return "", selection
	}
	return strings.ToLower(name), table
}

// forTable runs a command with the settings of one table of OUTBOX_TABLES.
func forTable(selection string, run func(*cobra.Command, []string) error) func(*cobra.Command, []string) error {
	return func(cmd *cobra.Command, args []string) error {
		all, _, err := config.LoadAll(os.Environ(), "KAFKA_BROKERS")
		if err != nil {
			return err
		}

		resolved := runner.Resolve(cmd.Context(), all, selection)
		if len(resolved.Pipelines) == 0 {
			return cmp.Or(errors.Join(resolved.Errors...), noTableError(selection))
		}

		if err := enterPipeline(cmd, resolved.Pipelines[0]); err != nil {
			return err
		}
		return run(cmd, args)
	}
}

// enterPipeline replaces the process environment with that of p, so that commands and their child
// processes read ordinary variables.
func enterPipeline(cmd *cobra.Command, p config.Pipeline) error {
	os.Clearenv()
	for _, entry := range p.Environ {
		key, value, _ := strings.Cut(entry, "=")
		if err := os.Setenv(key, value); err != nil {
			return fmt.Errorf("set %q: %w", key, err)
		}
	}

	cmd.SetContext(context.WithValue(cmd.Context(), pipelineKey{}, p.Name))
	return nil
}

type pipelineKey struct{}

// selectedPipeline returns the pipeline that the command acts on, or "".
func selectedPipeline(ctx context.Context) string {
	name, _ := ctx.Value(pipelineKey{}).(string)
	return name
}

// program returns the start of a suggested command, including the selected pipeline.
func program(ctx context.Context) string { return runner.Program(selectedPipeline(ctx)) }

// withHints adds the selected pipeline to the commands that a message suggests.
func withHints(cmd *cobra.Command, message string) string {
	if cmd == nil || cmd.Context() == nil {
		return message
	}
	return runner.Hints(selectedPipeline(cmd.Context()), message)
}

// relayURL returns the URL of an endpoint of the running relay, for the selected pipeline.
func relayURL(ctx context.Context, cfg config.HTTP, path string) string {
	if name := selectedPipeline(ctx); name != "" {
		path += "?pipeline=" + url.QueryEscape(name)
	}
	return "http://" + reachableAddr(cfg.Addr) + path
}

// tablesOf returns OUTBOX_TABLES or, if that is unset, OUTBOX_TABLE.
func tablesOf(cfg config.Config) string {
	return cmp.Or(strings.Join(cfg.Pipelines.Tables, ","), cfg.Outbox.Table)
}
