package migrate

import (
	"context"
	"fmt"
	"io"

	"github.com/jackc/pgx/v5"

	"walrelay/cmd/walrelay/internal/printer"
	"walrelay/config"
	"walrelay/postgres/setup"
	"walrelay/postgres/table"
)

// adviseUniqueIDs warns if nothing makes the row ids of the outbox unique.
func adviseUniqueIDs(ctx context.Context, w io.Writer, conn *pgx.Conn, cfg config.Config) error {
	outbox, err := setup.Outbox(cfg.Setup())
	if err != nil {
		return err
	}

	info, err := outbox.Describe(ctx, conn)
	if err != nil {
		fmt.Fprintf(w, "\nwarning: cannot check whether the row ids are unique: %s\n", printer.Escape(err.Error()))
		return nil // the migration itself has succeeded
	}

	printUniqueIDsAdvice(w, outbox, info)
	return nil
}

func printUniqueIDsAdvice(w io.Writer, outbox *table.Outbox, info table.Info) {
	if warning, _ := outbox.AdviseUniqueKeys(info); warning != "" {
		fmt.Fprintf(w, "\nwarning: %s. Run %s for the fix.\n", printer.Escape(warning), outbox.Command("doctor"))
	}
}
