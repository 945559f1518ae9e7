package importer

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/jackc/pgx/v5"
)

// translateReplication reuses the connector's slot and publication if one relay can read them, and
// otherwise names new ones.
func (t *translation) translateReplication(ctx context.Context, pipelines []*pipeline) error {
	c := t.connector
	slot := c.use("slot.name", "debezium", "REPLICATION_SLOT")
	publication := c.use("publication.name", "dbz_publication", "REPLICATION_PUBLICATION")

	plugin := strings.ToLower(c.use("plugin.name", "decoderbufs", "decides whether the slot can be reused"))
	if plugin != "pgoutput" && plugin != "decoderbufs" && !strings.HasPrefix(plugin, "wal2json") {
		c.refuse("plugin.name", "must be pgoutput, decoderbufs or wal2json")
	}

	failover := c.use("slot.failover", "", "REPLICATION_FAILOVER")
	existing, err := t.slotPlugin(ctx, slot)
	if err != nil {
		return err
	}
	plugin = cmp.Or(existing, plugin)

	obstacle := ""
	switch {
	case plugin != "pgoutput":
		obstacle = "uses " + plugin + " instead of pgoutput"
	case len(pipelines) > 1:
		obstacle = "serves several outboxes"
	case strings.EqualFold(c.peek("slot.drop.on.stop"), "true"):
		obstacle = "is dropped when Debezium stops"
	}

	for _, p := range pipelines {
		s := p.settings
		s["REPLICATION_SLOT"] = slot
		s["REPLICATION_PUBLICATION"] = publication
		s["REPLICATION_FAILOVER"] = failover

		if obstacle != "" {
			s["REPLICATION_SLOT"] = "walrelay_" + p.name
			s["REPLICATION_PUBLICATION"] = "walrelay_" + p.name
			t.result.note("Slot %s %s, so walrelay cannot reuse it. Copy it to the new slots at the cutover (docs/migrate/from-debezium.md).", slot, obstacle)
		} else if err := t.checkPublication(ctx, p, existing); err != nil {
			return err
		}
	}

	return nil
}

// slotPlugin returns the output plugin of a slot, or "" if the slot is missing or unknown.
func (t *translation) slotPlugin(ctx context.Context, slot string) (plugin string, err error) {
	if t.db == nil {
		return "", nil
	}

	var local, lost bool
	err = t.db.conn.QueryRow(ctx, `
SELECT coalesce(plugin::text, ''), (database = current_database()) IS TRUE, (wal_status = 'lost') IS TRUE
FROM pg_replication_slots WHERE slot_name = $1`, slot).Scan(&plugin, &local, &lost)
	switch {
	case errors.Is(err, pgx.ErrNoRows):
		t.result.note("Slot %s does not exist, so walrelay cannot resume at Debezium's position.", slot)
	case err != nil:
		return "", fmt.Errorf("read slot %s: %w", slot, err)
	case !local:
		t.result.problem("Slot %s does not belong to this database: check DATABASE_URL.", slot)
	case lost:
		t.result.problem("Slot %s has been invalidated: find the unpublished rows with walrelay audit, and use a new slot.", slot)
	}

	return plugin, nil
}

// checkPublication verifies a reused publication. slotPlugin is empty if the slot does not exist.
func (t *translation) checkPublication(ctx context.Context, p *pipeline, slotPlugin string) error {
	if p.columns == nil {
		return nil
	}

	name := p.settings["REPLICATION_PUBLICATION"]
	var covers bool
	err := t.db.conn.QueryRow(ctx, `
SELECT pubinsert AND EXISTS (SELECT FROM pg_publication_tables WHERE pubname = $1 AND schemaname = $2 AND tablename = $3)
FROM pg_publication WHERE pubname = $1`, name, p.table.Schema, p.table.Name).Scan(&covers)
	switch {
	case errors.Is(err, pgx.ErrNoRows) && slotPlugin == "":
		t.result.note("Publication %s does not exist; walrelay will create it.", name)
	case errors.Is(err, pgx.ErrNoRows):
		t.result.problem("Publication %s does not exist, although the slot does: check publication.name.", name)
	case err != nil:
		return fmt.Errorf("read publication %s: %w", name, err)
	case !covers:
		t.result.problem("Publication %s does not publish inserts into %s: add the table, with publish_via_partition_root if it is partitioned.", name, p.table)
	}

	return nil
}
