package state

import (
	"context"
	"fmt"

	"github.com/jackc/pgx/v5"

	"walrelay/postgres"
	"walrelay/postgres/table"
)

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
func (t Table) CheckNaming(ctx context.Context, conn *pgx.Conn, info table.Info) error {
	if t.outbox.ServiceSet || t.outbox.Service == "" {
		return nil
	}

	all, err := t.ReadRecords(ctx, conn, info)
	for _, last := range all {
		if d := last.renamedDatabase(t.outbox); len(d) > 0 && last.Service != "" {
			return &postgres.FatalError{Reason: d.String(), Remedy: d.Correction()}
		}
	}
	return err
}

// renamedDatabase reports another name of the database, unless ROUTER_SERVICE is set or the topics are known to keep their service.
func (n Naming) renamedDatabase(o *table.Outbox) Differences {
	now := namingOf(o)
	if o.ServiceSet || n.Database == "" || now.Database == n.Database || now.Service != "" && now.Service == n.Service {
		return nil
	}

	d := Difference{
		Variable: ServiceVariable,
		Text:     fmt.Sprintf("table %s was published from database %q, and is now in %q", o.Table, n.Database, now.Database),
		Fix:      "correct DATABASE_URL, or set ROUTER_SERVICE",
	}
	if now.Service != "" && n.Service != "" {
		d.Text += ": without ROUTER_SERVICE, that would rename its topics"
		d.Fix = fmt.Sprintf("set ROUTER_SERVICE=%s to continue the existing topics, or ROUTER_SERVICE=%s if this is a copy that needs its own",
			n.Service, now.Service)
	}
	return Differences{d}
}
