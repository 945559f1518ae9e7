package slot

import (
	"context"
	"errors"

	"github.com/jackc/pgx/v5"

	"walrelay/postgres/table"
)

// Owned reports whether the configured slot belongs to this outbox.
func Owned(ctx context.Context, conn *pgx.Conn, o *table.Outbox) (bool, error) {
	err := Owner{Table: o.Table, Publication: o.Names.Publication()}.Verify(ctx, conn, o.Names.Slot())
	if _, foreign := errors.AsType[*ForeignError](err); foreign {
		return false, nil
	}
	return err == nil, err
}
