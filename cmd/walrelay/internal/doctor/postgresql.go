package doctor

import (
	"context"
	"fmt"

	"github.com/jackc/pgx/v5"

	"walrelay/postgres"
	"walrelay/postgres/setup"
	"walrelay/postgres/slot"
	"walrelay/postgres/state"
	"walrelay/postgres/table"
	"walrelay/relay"
	"walrelay/router"
)

// database holds the state of the PostgreSQL checks.
type database struct {
	*checker
	outbox   table.Outbox
	router   *router.Router
	conn     *pgx.Conn
	server   table.Info
	provider provider
	slots    *slot.Manager
	shards   []*slot.Manager // empty without RELAY_SHARDS
	status   slot.Status
}

// postgresql checks the server, the outbox and logical replication, and returns the rows' topics.
func (c *checker) postgresql(ctx context.Context) routes {
	if _, err := setup.Outbox(c.cfg.Setup()); err != nil {
		c.fail("connection", err.Error())
		return routes{}
	}

	outbox, router, err := setup.Routed(c.cfg.Setup())
	if err != nil {
		c.fail("topics", err.Error())
		return routes{}
	}

	d := &database{checker: c, outbox: *outbox, router: router}
	d.conn, err = postgres.Connect(ctx, outbox.Database, 0)
	if err != nil {
		c.failWith("connection", err)
		c.skip("the rest", "requires a connection to PostgreSQL")
		return routes{}
	}
	defer d.conn.Close(context.WithoutCancel(ctx))

	if err := d.load(ctx); err != nil {
		c.failWith("server", err)
		c.skip("the rest", "requires a supported server")
		return routes{}
	}

	d.connectionChecklist()
	return d.runChecks(ctx)
}

// load makes the session read-only and reads the server and table metadata that the checks use.
func (d *database) load(ctx context.Context) (err error) {
	err = d.readOnly(ctx, true)
	if err != nil {
		return err
	}

	d.slots = setup.Slots(&d.outbox)
	d.slots.MaxRetainedWAL = d.cfg.Replication.MaxRetainedWAL

	err = d.loadShards(ctx)
	if err != nil {
		return err
	}

	err = d.cfg.Replication.Name(ctx, d.conn, d.outbox.Table)
	if err != nil {
		return err
	}

	d.server, err = d.outbox.Describe(ctx, d.conn)
	if err != nil {
		return err
	}

	d.provider, err = findProvider(ctx, d.conn)
	return err
}

// readOnly sets whether the session rejects writes.
func (d *database) readOnly(ctx context.Context, ok bool) error {
	_, err := d.conn.Exec(ctx, fmt.Sprintf("SET default_transaction_read_only = %t", ok))
	return err
}

// runChecks runs the checks in dependency order.
func (d *database) runChecks(ctx context.Context) routes {
	d.once(ctx, "server", d.checkServer)
	streams := d.cfg.Relay.Mode != relay.Polling
	if !streams {
		d.skip("stream", "polling needs no wal_level, publication or slot")
		d.checkLeftoverSlot(ctx)
		d.once(ctx, "other slots", d.checkOtherSlots)
	}

	if d.server.Standby || postgres.IsReadOnly(d.conn.PgConn()) {
		d.skip("the rest", "requires a connection to the primary")
		return routes{}
	}

	decodes := streams && d.checkDecoding(ctx)
	if d.checkSubscription(ctx) {
		d.skip("the rest", "requires that the subscription is dropped")
		return routes{}
	}

	if !d.checkTable(ctx) {
		if streams {
			d.skip("stream", "the publication and slot checks require the table")
		}
		return routes{}
	}

	switch {
	case !d.checkSharding(ctx):
	case len(d.shards) > 0:
		d.checkShards(ctx, decodes)
	case streams:
		d.checkStream(ctx, decodes)
	}

	if streams {
		d.once(ctx, "other slots", d.checkOtherSlots)
	} else {
		d.checkPolledRowFilter(ctx)
	}

	d.checkOtherServers(ctx)
	d.checkFunctions(ctx)
	d.checkMessages(ctx)
	d.history = state.ReadHistory(ctx, d.conn, &d.outbox, d.server)
	d.newShards = d.hasOnlyNewShards(ctx)
	d.nameCheckpoints(ctx)

	if !d.checkTopicColumns() {
		return routes{}
	}
	return d.route(ctx)
}
