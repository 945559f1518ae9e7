package doctor

import (
	"context"
	"fmt"
	"slices"

	"walrelay/postgres"
)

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
