package doctor

import (
	"context"
	"fmt"
	"strings"

	"github.com/jackc/pgerrcode"
	"github.com/jackc/pgx/v5"

	"walrelay/postgres"
	"walrelay/postgres/slot"
	"walrelay/postgres/state"
	"walrelay/postgres/table"
	"walrelay/relay"
)

// checkStream checks the publication and the slot. canDecode is the result of checkDecoding.
func (d *database) checkStream(ctx context.Context, canDecode bool) {
	var err error
	d.status, err = d.slots.Status(ctx, d.conn)
	if err != nil {
		d.fail("publication", err.Error())
		return
	}
	if !d.checkStreamNames(ctx) {
		return
	}

	if d.outbox.Shard.Whole() {
		d.checkPublication(ctx)
	} else {
		d.checkShardPublication(ctx)
	}

	if d.outbox.Shard.First() {
		for _, name := range d.status.UnloggedPartitions {
			d.fail("publication", fmt.Sprintf("partition %s is unlogged: its rows are not streamed, and are lost if PostgreSQL crashes", name),
				sql("ALTER TABLE %s SET LOGGED", name))
		}
	}

	d.checkFirstStream(ctx)
	d.checkDeletedRows(ctx)
	if d.status.Slot {
		d.checkSlot(ctx)
	} else if canDecode {
		d.ok("slot", "the relay will create %q at startup", d.cfg.Replication.Slot)
		d.checkSlotSettings(ctx)
		if d.outbox.Shard.First() {
			d.once(ctx, "transactions", d.checkTransactions)
		}
	} else {
		d.skip("slot", "requires logical replication; fix the problems above first")
	}
}

// checkPublication reports every problem of the publication, whereas the relay stops at the first.
func (d *database) checkPublication(ctx context.Context) {
	const check = "publication"
	status := d.status
	name := postgres.Ident(d.cfg.Replication.Publication)
	tbl := d.outbox.Table.SQL()
	alter := d.alteration()
	if !status.Publication {
		if d.canCreatePublication(ctx) {
			d.ok(check, "the relay will create %q at startup", d.cfg.Replication.Publication)
			return
		}

		create := fmt.Sprintf("CREATE PUBLICATION %s FOR TABLE %s WITH (publish = 'insert', publish_via_partition_root = true)", name, tbl)
		d.noWAL(check, fmt.Sprintf("%q does not exist, and role %q lacks the privileges to create it", d.cfg.Replication.Publication, d.outbox.Database.User),
			fixSteps(alter.ShowDefinition(create))...)
		return
	}

	problems := 0
	report := func(text string, fix ...Step) {
		problems++
		d.noWAL(check, fmt.Sprintf("%q %s", d.cfg.Replication.Publication, text), fix...)
	}

	neighbours, err := slot.OtherOutboxes(ctx, d.conn, d.cfg.Replication.Publication, d.outbox.Table)
	if err != nil {
		d.fail(check, err.Error())
		return
	}
	if !status.Inserts {
		report("does not publish inserts", fixSteps(alter.ShowDefinition("ALTER PUBLICATION "+name+" SET (publish = 'insert')"))...)
	}

	switch {
	case status.Member:
	case len(neighbours) > 0:
		report(fmt.Sprintf("belongs to %s and does not include %s", table.FormatNames(neighbours), d.outbox.Table), do("%s", slot.NamesAdvice(d.outbox.Table)))
	case !status.ViaRoot && d.server.Kind == "p":
		report(fmt.Sprintf("does not publish the partitions of %s under the root table's name", d.outbox.Table),
			d.viaRootFix(ctx)...)
	default:
		report(fmt.Sprintf("does not include %s", d.outbox.Table), fixSteps(alter.ShowTables(d.slots.AddTableSQL()))...)
	}

	if len(status.MissingColumns) > 0 {
		d.missingColumns(ctx, report)
	}

	// Also run the relay's own check, so that doctor never passes what the relay rejects.
	if err := d.slots.CheckPublication(ctx, d.conn, status, d.server); err != nil && problems == 0 {
		d.noWALWith(check, err)
		problems++
	}

	if status.RowFilter != "" {
		d.warnOfRowFilter(status)
		problems++
	}

	if d.publishesMore(ctx) {
		d.warn(check, fmt.Sprintf("%q publishes more than inserts, which adds decoding overhead", d.cfg.Replication.Publication),
			do("if no other consumer reads this publication, not even from a standby:"), sql("ALTER PUBLICATION %s SET (publish = 'insert')", name))
		problems++
	}

	d.publicationChecklist(ctx)
	if problems == 0 {
		d.ok(check, "%q publishes every insert into %s", d.cfg.Replication.Publication, d.outbox.Table)
	}
}

func (d *database) warnOfRowFilter(status slot.Status) {
	remove := d.slots.Alteration(status, d.server.Version).ShowTables(d.slots.WholeTableSQL("")...)
	d.warn("publication", fmt.Sprintf("%q has a row filter, and excluded rows are never published: %s", d.cfg.Replication.Publication, status.RowFilter),
		append([]Step{do("to remove the filter:")}, fixSteps(remove)...)...)
}

func (d *database) alteration() slot.Alteration {
	return d.slots.Alteration(d.status, d.server.Version)
}

// canCreatePublication reports whether the role owns the table and has CREATE on the database.
func (d *database) canCreatePublication(ctx context.Context) (authorized bool) {
	err := d.conn.QueryRow(ctx, "SELECT has_database_privilege(current_database(), 'CREATE') AND pg_has_role(relowner, 'USAGE') FROM pg_class WHERE oid = $1",
		d.server.TableOID).Scan(&authorized)
	return err == nil && authorized
}

func (d *database) publishesMore(ctx context.Context) (more bool) {
	err := d.conn.QueryRow(ctx, "SELECT pubinsert AND (pubupdate OR pubdelete OR pubtruncate) FROM pg_publication WHERE pubname = $1",
		d.cfg.Replication.Publication).Scan(&more)
	return err == nil && more
}

// predatesPublication reports whether the slot starts before its publication existed, which breaks
// decoding before PostgreSQL 18. ALTER PUBLICATION also makes the catalog row newer than the slot,
// so it confirms by peeking at the changes, which does not advance the slot.
func (d *database) predatesPublication(ctx context.Context, shows state.Shows) bool {
	var newer bool
	err := d.conn.QueryRow(ctx,
		`SELECT coalesce(age(p.xmin) < age(s.catalog_xmin), false) FROM pg_publication p, pg_replication_slots s WHERE p.pubname = $1 AND s.slot_name = $2`,
		d.cfg.Replication.Publication, d.cfg.Replication.Slot).Scan(&newer)
	if err != nil || !newer || d.status.ActivePID != 0 || d.server.Version >= 180000 {
		return false
	}

	// A publication that was dropped and recreated fails at a later change. The relay skips that WAL by itself
	// only if it may poll and the table shows all events.
	changes := 1
	if shows != state.ShowsAll || d.cfg.Relay.Mode != relay.Auto {
		changes = 100_000
	}

	err = postgres.WithShortTimeout(ctx, d.conn, func(tx pgx.Tx) error {
		_, err := tx.Exec(ctx, "SELECT count(*) FROM pg_logical_slot_peek_binary_changes($1, NULL, $3, 'proto_version', '1', 'publication_names', $2)",
			d.cfg.Replication.Slot, postgres.Ident(d.cfg.Replication.Publication), changes)
		return err
	})
	if err != nil && !postgres.HasCode(err, pgerrcode.UndefinedObject) {
		d.skip("slot", "cannot verify that the slot decodes with a publication that changed after it: "+err.Error())
	}

	return postgres.HasCode(err, pgerrcode.UndefinedObject)
}

// missingColumns reports the columns that the publication omits, separately for each cause.
func (d *database) missingColumns(ctx context.Context, report func(string, ...Step)) {
	var plain, stored, never []string
	var hasList, publishesStored bool
	err := d.conn.QueryRow(ctx, `/* walrelay:omitted-columns */
WITH c AS (SELECT attname::text AS name, attgenerated AS kind, attgenerated = 's' AND $4::int >= 180000 AS can_stream
           FROM pg_attribute WHERE attrelid = $1 AND attname = ANY ($3::text[]) ORDER BY attnum)
SELECT ARRAY(SELECT name FROM c WHERE kind = ''), ARRAY(SELECT name FROM c WHERE can_stream), ARRAY(SELECT name FROM c WHERE kind <> '' AND NOT can_stream),
       EXISTS (SELECT FROM pg_publication_rel r WHERE r.prpubid = p.oid AND r.prrelid = $1 AND to_jsonb(r)->>'prattrs' IS NOT NULL),
       coalesce(to_jsonb(p)->>'pubgencols' = 's', false)
FROM pg_publication p WHERE p.pubname = $2`, d.server.TableOID, d.cfg.Replication.Publication, d.status.MissingColumns, d.server.Version).
		Scan(&plain, &stored, &never, &hasList, &publishesStored)
	if err != nil {
		report(fmt.Sprintf("omits columns: %s: %v", strings.Join(d.status.MissingColumns, ", "), err))
		return
	}

	var fix []Step
	if len(stored) > 0 && !publishesStored {
		fix = append(fix, sql("ALTER PUBLICATION %s SET (publish_generated_columns = stored)", postgres.Ident(d.cfg.Replication.Publication)))
	}
	if hasList {
		fix = append(fix, fixSteps(d.alteration().ShowTables(d.slots.WholeTableSQL(d.status.RowFilter)...))...)
	}

	if omitted := append(plain, stored...); len(omitted) > 0 {
		report("omits columns: "+strings.Join(omitted, ", "), fix...)
	}

	if len(never) > 0 {
		report("omits generated columns, which can be streamed only from PostgreSQL 18 and only if they are STORED: "+strings.Join(never, ", "),
			do("change the setting that names such a column to the column or JSON field that it is computed from, as in OUTBOX_COLUMN_AGGREGATE_ID=payload.order"))
	}
}

// viaRootFix makes the publication publish a partitioned table under its own name.
func (d *database) viaRootFix(ctx context.Context) []Step {
	name := postgres.Ident(d.cfg.Replication.Publication)
	fix := fixSteps(d.alteration().ShowDefinition("ALTER PUBLICATION " + name + " SET (publish_via_partition_root = true)"))
	var listed bool
	err := d.conn.QueryRow(ctx, `/* walrelay:root-listed */
SELECT puballtables OR EXISTS (SELECT FROM pg_publication_rel WHERE prpubid = p.oid AND prrelid = $1) FROM pg_publication p WHERE pubname = $2`,
		d.server.TableOID, d.cfg.Replication.Publication).Scan(&listed)
	if err == nil && !listed {
		fix = append(fix, fixSteps(d.alteration().ShowTables(d.slots.AddTableSQL()))...)
	}
	return fix
}

// publicationChecklist reports a publication with other tables.
func (d *database) publicationChecklist(ctx context.Context) {
	scope, err := d.slots.ReadScope(ctx, d.conn, d.server.TableOID)
	if err != nil {
		d.warn("publication", err.Error())
	}
	if !scope.OtherTables || !d.status.Member {
		return
	}

	d.todo("publication", fmt.Sprintf("%q includes other tables: PostgreSQL sends their changes to the relay too, and events wait meanwhile",
		d.cfg.Replication.Publication), do("%s", scope.NarrowAdvice()), sql("%s", d.slots.NarrowSQL(scope, d.status.RowFilter)))
}

// checkPolledRowFilter warns of the publication's row filter, which also applies with RELAY_MODE=polling.
func (d *database) checkPolledRowFilter(ctx context.Context) {
	if d.server.Definition.Filter == "" {
		return
	}

	status, err := d.slots.Status(ctx, d.conn)
	if err != nil {
		d.warn("publication", err.Error())
		return
	}
	d.warnOfRowFilter(status)
}
