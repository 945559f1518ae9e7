package migrate

import (
	"io"

	"github.com/jackc/pgx/v5"
	"github.com/spf13/cobra"

	"walrelay/cmd/walrelay/internal/cli"
	"walrelay/cmd/walrelay/internal/fleet"
	"walrelay/config"
	"walrelay/migrations"
	"walrelay/postgres"
	"walrelay/postgres/setup"
)

// report writes the output of "migrate up" for a table.
type report func(io.Writer)

// findUnchanged checks several tables at a time, and returns the reports of those for which "migrate up" has nothing
// to do, by pipeline. It ignores errors, because the migration of such a table then reports them.
func findUnchanged(cmd *cobra.Command, tables []config.Pipeline) map[string]report {
	if functions, _ := cmd.Flags().GetBool("functions"); functions { // it replaces the functions of every table
		return nil
	}

	// The tables share their database, whose settings include the PG* variables of the environment.
	if err := cli.EnterPipeline(cmd, tables[0]); err != nil {
		return nil
	}
	first, err := setup.Outbox(tables[0].Config.Setup())
	if err != nil {
		return nil
	}

	pool := postgres.NewPool(first.Database, fleet.Workers)
	defer pool.CloseIdle()

	ctx := cmd.Context()
	check := func(p config.Pipeline) (r report, err error) {
		err = pool.With(ctx, func(conn *pgx.Conn) error {
			r, err = checkUnchanged(cmd, conn, p)
			return err
		})
		return r, err
	}

	reports := make(map[string]report)
	fleet.Each(ctx, tables, check, func(p config.Pipeline, r report, _ error) { reports[p.Name] = r })
	return reports
}

// checkUnchanged returns nil unless the table is up to date.
func checkUnchanged(cmd *cobra.Command, conn *pgx.Conn, p config.Pipeline) (report, error) {
	cfg, o, err := loadOptions(cmd, p.Environ)
	if err != nil {
		return nil, err
	}
	o.OneOfMany = true

	outbox, err := setup.Outbox(cfg.Setup())
	if err != nil {
		return nil, err
	}

	current, err := migrations.CheckUpToDate(cmd.Context(), conn, o)
	if current == nil {
		return nil, err
	}

	notes, err := migrations.ServerNotes(cmd.Context(), conn, o)
	if err != nil {
		return nil, err
	}

	return func(w io.Writer) {
		printSteps(w, current.Steps, o.Table)
		printUniqueIDsAdvice(w, outbox, current.Table)
		listServerNotes(w, notes)
	}, nil
}
