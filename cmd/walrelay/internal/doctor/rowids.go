package doctor

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"walrelay/checkpoint"
	"walrelay/postgres"
	"walrelay/postgres/table"
)

// checkUniqueIDs warns if nothing makes the row ids unique, and fails if pending rows already share one.
func (d *database) checkUniqueIDs(ctx context.Context) {
	const check = "unique ids"
	if d.server.HasUniqueKeys() {
		return
	}

	if d.outbox.AfterPublish != checkpoint.Keep { // with keep, published rows look pending
		err := d.outbox.CheckSampleUnique(ctx, d.conn, d.server)
		if shared, ok := errors.AsType[*table.SharedIDError](err); ok {
			d.fail(check, shared.Problem, fixSteps(shared.Remedy)...)
			return
		}
		if err != nil {
			d.skip(check, err.Error())
		}
	}

	warning, statement := d.outbox.AdviseUniqueKeys(d.server)
	if warning == "" {
		return
	}

	fix := []Step{do("set OUTBOX_COLUMN_ID to a column that is unique")}
	if statement != "" {
		fix = []Step{do("set OUTBOX_COLUMN_ID to a column that is unique, or enforce that this one is:"), sql("%s", statement)}
	}
	d.warn(check, warning, fix...)
}

// checkLostIdentity warns if the table is a copy of the default outbox in which nothing generates the row id, as after
// Rails has loaded schema.rb. In a table with other columns, the application may well assign the ids.
func (d *database) checkLostIdentity(ctx context.Context) {
	const check = "row ids"
	c := d.outbox.Columns
	all := []string{c.EventID, c.AggregateType, c.AggregateID, c.EventType, c.Payload, c.Headers, c.Topic, c.PartitionKey, c.CreatedAt, c.PublishedAt}
	if !d.server.Model.HasIntegerID() || slices.ContainsFunc(all, func(name string) bool { return !d.server.HasColumn(name) }) {
		return
	}

	var lost bool
	// The low bits of tgtype are ROW, BEFORE and INSERT (pg_trigger.h).
	err := postgres.Query(ctx, d.conn, `/* walrelay:id-default */
SELECT attidentity = '' AND NOT atthasdef AND attnotnull AND NOT EXISTS (SELECT FROM pg_trigger WHERE tgrelid = $1 AND tgtype::int & 7 = 7)
FROM pg_attribute WHERE attrelid = $1 AND attname = $2`, d.server.TableOID, c.ID).Scan(&lost)
	if err != nil {
		d.warn(check, "cannot check what generates the row id: "+err.Error())
		return
	}
	if !lost {
		return
	}

	var next string
	err = postgres.Once(ctx, d.conn, fmt.Sprintf("/* walrelay:next-id */ SELECT (greatest(max(%s), 0)::numeric + 1)::text FROM %s",
		postgres.Ident(c.ID), d.outbox.Table.SQL())).Scan(&next)
	if err != nil {
		d.warn(check, "cannot check what generates the row id: "+err.Error())
		return
	}

	d.warn(check, fmt.Sprintf("nothing generates the row id %q, so an insert without it fails: "+
		"a schema dump, such as schema.rb of Rails, can lose the identity", c.ID),
		sql("ALTER TABLE %s ALTER %s ADD GENERATED ALWAYS AS IDENTITY (START WITH %s)", d.outbox.Table.SQL(), postgres.Ident(c.ID), next),
		do("and create the table from SQL in future (in Rails, set schema_format = :sql)"))
}
