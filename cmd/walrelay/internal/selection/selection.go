// Package selection implements --pipeline for all commands.
package selection

import (
	"cmp"
	"errors"
	"os"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"walrelay/cmd/walrelay/internal/cli"
	"walrelay/cmd/walrelay/internal/migrate"
	"walrelay/config"
	"walrelay/runner/supervisor"
)

// Apply makes a command act on the selected pipelines, as its cli.Scope allows.
func Apply(cmd *cobra.Command, selection string) error {
	if cmd.HasSubCommands() || cmd.Hidden {
		return nil
	}
	s := cli.ScopeOf(cmd)
	if s == cli.NoPipeline {
		if selection != "" {
			return cli.Usagef("%s does not take --pipeline", cmd.CommandPath())
		}
		return nil
	}

	name, table := cli.SplitSelection(selection)
	needsPipeline := table != "" || (!s.SpansPipelines() && s != cli.WholeDatabase)
	if names := config.PipelineNames(os.Environ()); name == "" && needsPipeline && len(names) > 0 {
		if len(names) > 1 {
			return cli.Usagef("%s acts on one pipeline: add --pipeline with one of %s", cmd.CommandPath(), strings.Join(names, ", "))
		}
		name = names[0]
	}

	chosen, err := findPipeline(name, s)
	if err != nil {
		return err
	}

	discovers := config.Discovers(chosen.Environ)
	switch {
	case table != "" && !discovers && s != cli.RunningRelay:
		return cli.Usagef("--pipeline: %q is a table, which requires OUTBOX_TABLES", table)
	case table != "" || discovers:
		return selectTables(cmd, s, chosen, table)
	case name != "":
		return cli.EnterPipeline(cmd, chosen)
	}
	return nil
}

// findPipeline returns the environment of a pipeline of RELAY_PIPELINES, or that of the process if name is empty.
func findPipeline(name string, s cli.Scope) (config.Pipeline, error) {
	p := config.Pipeline{Name: name, Environ: os.Environ()}
	names := config.PipelineNames(p.Environ)
	switch {
	case name == "":
		return p, nil
	case len(names) == 0 && config.Discovers(p.Environ):
		return p, cli.Usagef("--pipeline: %q is not a table of OUTBOX_TABLES: write schema.table", name)
	case len(names) == 0 && s != cli.RunningRelay:
		return p, cli.Usagef("--pipeline requires RELAY_PIPELINES, which is not set")
	case len(names) > 0 && !slices.Contains(names, name):
		return p, cli.Usagef("--pipeline: %q is not in RELAY_PIPELINES: use one of %s", name, strings.Join(names, ", "))
	}

	var problems config.Problems
	p.Environ, problems = config.PipelineEnv(p.Environ, name)
	problems = append(problems, config.ValidateNames(names)...)
	if len(problems) > 0 && s != cli.RunningRelay {
		return p, problems
	}
	return p, nil
}

// selectTables makes a command act on one table of a pipeline's OUTBOX_TABLES, or on all of them if table is empty.
func selectTables(cmd *cobra.Command, s cli.Scope, p config.Pipeline, table string) error {
	name := p.Name
	if table != "" {
		name = p.TablePipeline(table)
	}

	switch {
	case s == cli.WholeDatabase && table == "":
		return cli.EnterPipeline(cmd, p)
	case s.SpansPipelines():
		cli.SelectPipeline(cmd, name)
	case s == cli.ShardableTable:
		return cli.Usagef("tables of OUTBOX_TABLES cannot be sharded: first give the table its own pipeline in RELAY_PIPELINES")
	case s == cli.EachTable:
		cmd.RunE = migrate.ForEachTable(name, cmd.RunE)
	case table != "":
		cmd.RunE = forTable(name, cmd.RunE)
	case s == cli.OneTable:
		return cli.Usagef("this command acts on one table: add --pipeline %s, as listed by walrelay status", p.TablePipeline("SCHEMA.TABLE"))
	case cmd.Flags().Changed("pipeline") && cmd.Flag("pipeline").Value.String() == "": // probably an unset shell variable
		return cli.Usagef("--pipeline is empty: name a table, or omit the flag to act on all tables of OUTBOX_TABLES")
	default:
		cli.EnterFleet(cmd, name)
	}

	return nil
}

// forTable runs a command with the settings of one table of OUTBOX_TABLES.
func forTable(selection string, run func(*cobra.Command, []string) error) func(*cobra.Command, []string) error {
	return func(cmd *cobra.Command, args []string) error {
		all, _, err := config.LoadAll(os.Environ(), "KAFKA_BROKERS")
		if err != nil {
			return err
		}

		resolved := supervisor.Resolve(cmd.Context(), all, selection)
		if len(resolved.Pipelines) == 0 {
			return cmp.Or(errors.Join(resolved.Errors...), cli.NoTableError(selection))
		}

		if err := cli.EnterPipeline(cmd, resolved.Pipelines[0]); err != nil {
			return err
		}
		return run(cmd, args)
	}
}
