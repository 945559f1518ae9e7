package state

import (
	"context"
	"encoding/json"
	"fmt"

	"github.com/jackc/pgx/v5"

	"walrelay/internal/conn/postgres"
	"walrelay/internal/store/table"
)

// NamingOf returns the Naming of a relay of the outbox.
func NamingOf(o *table.Outbox) Naming { return Naming{Database: o.DatabaseName(), Service: o.Service} }

// checkNaming returns a *postgres.FatalError if another name of the database would rename the topics. Consumers would
// then wait on the old topics, and nothing would report an error.
func (last Naming) checkNaming(o *table.Outbox) error {
	now := NamingOf(o)
	if o.ServiceSet || now.Database == last.Database || now.Service == "" || last.Service == "" || now.Service == last.Service {
		return nil
	}
	return &postgres.FatalError{
		Reason: fmt.Sprintf("table %s was last published from database %q, and is now in %q: without ROUTER_SERVICE, that would rename its topics",
			o.Table, last.Database, now.Database),
		Remedy: fmt.Sprintf("set ROUTER_SERVICE=%s to continue the existing topics, or ROUTER_SERVICE=%s if this is a copy that needs its own",
			last.Service, now.Service),
	}
}

// WriteNaming replaces the Naming of the stored settings. Unlike WriteSettings, it preserves the Poller.
func (t Table) WriteNaming(ctx context.Context, conn *pgx.Conn, n Naming) error {
	text, err := json.Marshal(n)
	if err != nil {
		return err
	}
	_, err = postgres.Write(ctx, conn, fmt.Sprintf(`/* walrelay:naming-write */
UPDATE %s SET snapshot = (snapshot::jsonb - 'service' || %s::jsonb)::text, updated_at = now() WHERE outbox = %s AND shard = %d%s`,
		t.SQLName(), postgres.Literal(string(text)), postgres.Literal(t.Name()), settingsRow, t.outbox.GuardSQL("AND")))
	if err != nil {
		return fmt.Errorf("write the name of the service to %s: %w", t.SQLName(), err)
	}
	return nil
}
