package table

import (
	"context"
	"fmt"

	"github.com/jackc/pgx/v5"

	"walrelay/postgres"
)

// CheckSnapshot verifies that the role can read every row. Streaming alone does not require that.
func (o *Outbox) CheckSnapshot(ctx context.Context, conn *pgx.Conn, info Info) error {
	var readable, filtered bool
	err := postgres.Prepared(ctx, conn, "/* walrelay:snapshot-check */ SELECT has_table_privilege($1::oid, 'SELECT'), row_security_active($1::oid)",
		info.TableOID).Scan(&readable, &filtered)
	switch {
	case err != nil:
		return fmt.Errorf("check the privileges on %s: %w", o.Table, err)
	case !readable:
		return o.PrivilegeError("SELECT", nil)
	case filtered:
		return &postgres.FatalError{
			Reason: fmt.Sprintf("row-level security on %s could hide rows from the initial snapshot (RELAY_EXISTING_ROWS=publish)", o.Table),
			Remedy: postgres.ShowSQL("ALTER ROLE %s BYPASSRLS", postgres.Ident(o.Database.User)),
		}
	}
	return nil
}
