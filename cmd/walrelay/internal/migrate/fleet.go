package migrate

import (
	"context"
	"errors"
	"fmt"
	"os"

	"github.com/jackc/pgx/v5"
	"github.com/spf13/cobra"

	"walrelay/cmd/walrelay/internal/cli"
	"walrelay/cmd/walrelay/internal/fleet"
	"walrelay/cmd/walrelay/internal/printer"
	"walrelay/config"
	"walrelay/postgres"
	"walrelay/postgres/searchpath"
	"walrelay/runner/schema"
	"walrelay/runner/supervisor"
)

// ForEachTable repeats a migrate command for the selected tables of OUTBOX_TABLES, even if some fail.
// Except for role and mark, these include the tables that matching schemas still lack.
//
// It changes one table at a time, because the slot budget goes to the tables that were created first,
// and because the tables of one schema share the migration lock.
func ForEachTable(selection string, run func(*cobra.Command, []string) error) func(*cobra.Command, []string) error {
	return func(cmd *cobra.Command, args []string) (err error) {
		ctx := cmd.Context()
		all, _, err := config.LoadAll(os.Environ(), "KAFKA_BROKERS")
		if err != nil {
			return err
		}

		resolved := supervisor.Resolve(ctx, all, selection)
		if cmd.Name() != "role" && cmd.Name() != "mark" {
			resolved.Pipelines = append(resolved.Pipelines, resolved.Missing...)
		}

		f, err := fleet.New(cli.TemplateOf(all, selection), resolved.Pipelines, resolved.Errors)
		switch {
		case err != nil:
			return err
		case len(f.Tables) == 0 && cli.IsTable(selection):
			return cli.NoTableError(selection)
		case len(f.Tables) == 0:
			_, err = fmt.Fprintln(cmd.OutOrStdout(), "-- nothing to do: OUTBOX_TABLES has no match yet")
			return err
		}

		if cmd.Name() == "up" {
			defer func() { err = errors.Join(err, supervisor.RecordOwners(ctx, all, selection)) }()
		}

		if cli.IsTable(selection) {
			if err := cli.EnterPipeline(cmd, f.Tables[0]); err != nil {
				return err
			}
			return run(cmd, args)
		}

		cli.EnterFleet(cmd, selection)
		fleetCtx := cmd.Context()
		var unchanged map[string]report
		if cmd.Name() == "up" {
			unchanged = findUnchanged(cmd, f.Tables)
			cmd.SetContext(fleetCtx)
		}

		for _, p := range f.Tables {
			if err := cli.EnterPipeline(cmd, p); err != nil {
				return err
			}
			fmt.Fprintf(cmd.OutOrStdout(), "-- pipeline %q\n", p.Name) // the output may be SQL
			if write := unchanged[p.Name]; write != nil {
				write(cmd.OutOrStdout())
			} else if err := run(cmd, args); err != nil {
				f.Fail(p, err)
			}
			cmd.SetContext(fleetCtx)
		}
		return migrationResult(cmd, f)
	}
}

// migrationResult applies --allow-partial. If every table fails, the cause is probably not a tenant.
func migrationResult(cmd *cobra.Command, f *fleet.Fleet) error {
	err := f.Err()
	if partial, _ := cmd.Flags().GetBool("allow-partial"); err == nil || !partial || f.Succeeded() == 0 {
		return err
	}
	fmt.Fprintf(printer.EscapingWriter{Raw: cmd.ErrOrStderr()}, "warning: %s\n", cli.WithHints(cmd, err.Error()))
	return nil
}

// limitLockWaits calls schema.LimitLockWaits if the command covers several tables.
func limitLockWaits(ctx context.Context, conn *pgx.Conn) error {
	if !cli.ActsOnFleet(ctx) {
		return nil
	}
	return schema.LimitLockWaits(ctx, conn)
}

// isolateGrants wraps the role script of one table so that its failure is a warning, which neither stops
// psql nor aborts a surrounding transaction. A missing privilege concerns all tables and remains an error.
func isolateGrants(script, name string) string {
	return fmt.Sprintf(`do %[1]s
begin
%[2]s
exception
  when insufficient_privilege then raise;
  when others then raise warning 'no privileges were granted for pipeline %%: %%', %[3]s, sqlerrm
    using hint = 'Run walrelay migrate up, then walrelay migrate role again.';
end
%[1]s;
`, searchpath.DollarQuote("table", script+name), script, postgres.Literal(name))
}
