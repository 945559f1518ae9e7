package state

import (
	"context"
	"fmt"

	"github.com/jackc/pgx/v5"

	"walrelay/internal/plain"
	"walrelay/postgres"
	"walrelay/postgres/table"
)

// Naming records what the last leader's topics were named after. Releases up to 0.5.0 store none.
type Naming struct {
	Database string `json:"database,omitempty"` // as the last leader without ROUTER_SERVICE found it, or else the first leader
	Service  string `json:"service,omitempty"`  // empty if the topic names did not contain it
}

// namingOf returns the Naming of an outbox that has none stored.
func namingOf(o *table.Outbox) Naming { return Naming{Database: o.DatabaseName(), Service: o.Service} }

// NextNaming returns the Naming that a new leader stores. One with ROUTER_SERVICE preserves the name of the database,
// because its setting says nothing about the other relays and the commands, which may still lack it.
func (n Naming) NextNaming(o *table.Outbox) Naming {
	next := namingOf(o)
	if o.ServiceSet && n.Database != "" {
		next.Database = n.Database
	}
	return next
}

// CheckNaming is for a command that reads or writes the topics of the outbox. It returns a *postgres.FatalError if another
// name of the database renames them, or nil if the role cannot read the state.
func CheckNaming(ctx context.Context, conn *pgx.Conn, o *table.Outbox, info table.Info) error {
	if o.ServiceSet || o.Service == "" {
		return nil
	}

	all, err := SettingsOf(o).ReadRecords(ctx, conn, info)
	for _, last := range all {
		if why := last.RenamedDatabase(o); why != nil && last.Service != "" {
			return why
		}
	}
	return err
}

// RenamedDatabase reports another name of the database, unless ROUTER_SERVICE is set or the topics are known to keep their service.
func (n Naming) RenamedDatabase(o *table.Outbox) *postgres.FatalError {
	now := namingOf(o)
	if o.ServiceSet || n.Database == "" || now.Database == n.Database || now.Service != "" && now.Service == n.Service {
		return nil
	}

	why := &postgres.FatalError{
		Reason: fmt.Sprintf("the table was published from database %q, and is now in %q", n.Database, now.Database),
		Remedy: "correct DATABASE_URL, or set ROUTER_SERVICE",
	}
	if now.Service != "" && n.Service != "" {
		why.Reason += ": without ROUTER_SERVICE, that would rename its topics"
	}
	if now.Service != "" && n.Service != "" && n.Service != Unrecorded {
		why.Remedy = fmt.Sprintf("set ROUTER_SERVICE=%s if this database replaces %q and continues its topics, "+
			"or ROUTER_SERVICE=%s if it is a copy that needs its own", plain.Quote(n.Service), n.Database, now.Service)
	}
	return why
}
