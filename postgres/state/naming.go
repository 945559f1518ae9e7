package state

import (
	"cmp"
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

// CheckNaming is for a command that reads or writes the topics of the outbox. It returns the *postgres.FatalError with
// which a relay of any shard would refuse another name of the database, or nil if the role cannot read the state.
func (t Table) CheckNaming(ctx context.Context, conn *pgx.Conn, info table.Info) error {
	if t.outbox.ServiceSet || t.outbox.Service == "" {
		return nil
	}

	all, err := t.ReadAllSettings(ctx, conn, info)
	for _, last := range all {
		err = cmp.Or(err, last.checkNaming(t.outbox))
	}
	return err
}

// checkNaming returns a *postgres.FatalError if another name of the database would rename the topics. Consumers would
// then wait on the old topics, and nothing would report an error.
func (n Naming) checkNaming(o *table.Outbox) error {
	now := namingOf(o)
	if o.ServiceSet || now.Database == n.Database || now.Service == "" || n.Service == "" || now.Service == n.Service {
		return nil
	}

	return &postgres.FatalError{
		Reason: fmt.Sprintf("table %s was published from database %q, and is now in %q: without ROUTER_SERVICE, that would rename its topics",
			o.Table, n.Database, now.Database),
		Remedy: fmt.Sprintf("set ROUTER_SERVICE=%s to continue the existing topics, or ROUTER_SERVICE=%s if this is a copy that needs its own",
			n.Service, now.Service),
	}
}
