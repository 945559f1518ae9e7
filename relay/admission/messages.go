package admission

import (
	"context"
	"fmt"

	"github.com/jackc/pgx/v5"

	"walrelay/migrations"
	"walrelay/postgres"
	"walrelay/postgres/state"
	"walrelay/postgres/table"
)

// CheckPrefix returns the error, if any, with which a relay refuses to start because it would skip the
// logical messages of its outbox, or publish those of another. It is read-only.
func CheckPrefix(ctx context.Context, conn *pgx.Conn, o *table.Outbox, info table.Info) error {
	return checkPrefix(ctx, conn, o, info, state.MessagesOf(o).Queue(ctx, postgres.NewBatch(conn), info))
}

func checkPrefix(ctx context.Context, conn *pgx.Conn, o *table.Outbox, info table.Info, messages func() (state.Messages, error)) error {
	stored, err := messages()
	if err != nil {
		return err
	}

	if err := stored.Check(o, info); err != nil {
		return err
	}

	if !stored.Complete {
		if err := checkEmitter(ctx, conn, o); err != nil {
			return err
		}
	}

	if o.MessagePrefix == "" {
		return nil
	}

	other, err := migrations.OtherEmitter(ctx, conn, o.Table, o.MessagePrefix)
	if other == "" {
		return err
	}

	return &postgres.FatalError{
		Reason: fmt.Sprintf("the message prefix %q belongs to another outbox of this database, whose function is %s", o.MessagePrefix, other),
		Remedy: "give each outbox a REPLICATION_MESSAGE_PREFIX of its own, and run " + o.Command("migrate up"),
	}
}

// checkEmitter relies on outbox_emit if the record of the messages may have been dropped with
// walrelay_state, or is hidden from this role.
func checkEmitter(ctx context.Context, conn *pgx.Conn, o *table.Outbox) error {
	ctx, done := postgres.WithTimeout(ctx)
	defer done()

	all, err := migrations.Emitters(ctx, conn, o.Table)
	if len(all) == 0 || all[0].Prefix == o.MessagePrefix {
		return err
	}

	return &postgres.FatalError{
		Reason: fmt.Sprintf("function %s emits logical messages with the prefix %q, which these settings would skip", all[0].Name(), all[0].Prefix),
		Remedy: fmt.Sprintf("set REPLICATION_MESSAGE_PREFIX=%s; or, if all of them are published, run the DROP FUNCTION that %s prints",
			all[0].Prefix, o.Command("doctor")),
	}
}
