package doctor

import (
	"context"
	"fmt"
	"slices"

	"walrelay/postgres/shard"
	"walrelay/postgres/slot"
	"walrelay/postgres/state"
	"walrelay/relay"
)

// loadShards resolves the slot and publication names of the shards, if there are any.
func (d *database) loadShards(ctx context.Context) error {
	if d.cfg.Relay.Shards < 2 {
		return nil
	}

	for _, id := range shard.All(d.cfg.Relay.Shards) {
		m := d.slots.ForShard(id)
		if err := m.Names.Resolve(ctx, d.conn, d.outbox.Table); err != nil {
			return err
		}
		d.shards = append(d.shards, m)
	}
	return nil
}

// hasOnlyNewShards reports whether RELAY_SHARDS is above 1, and no shard has had a leader.
func (d *database) hasOnlyNewShards(ctx context.Context) bool {
	hadLeader := func(m *slot.Manager) bool { return state.PhaseOf(m.Outbox).HadLeader(ctx, d.conn, d.server) }
	return len(d.shards) > 0 && !slices.ContainsFunc(d.shards, hadLeader)
}

// checkSharding compares RELAY_SHARDS with the table, and reports whether the relay would publish. It is
// silent if neither has shards.
func (d *database) checkSharding(ctx context.Context) bool {
	const check = "shards"
	count := max(1, d.cfg.Relay.Shards)
	sharding, err := state.ShardingOf(&d.outbox).Read(ctx, d.conn, d.server)
	key := ""
	server := d.outbox.WithShardKey(d.server, sharding.Key)
	if err == nil && count > 1 {
		key, err = d.outbox.ShardKeySQL(server)
		if err == nil {
			err = sharding.CheckKey(&d.outbox, server)
		}
	}
	if err != nil {
		d.failWith(check, err)
		return false
	}

	if server.ShardedByAggregateID && count > 1 && !d.outbox.IgnoresPartitionKey {
		d.warn(check, fmt.Sprintf("the table was split without the column %q: a shard stops at the first row that has another record key in it",
			d.outbox.Columns.PartitionKey), do("change the count to 1 and back before writers fill that column, or set OUTBOX_COLUMN_PARTITION_KEY=-"))
	}
	if sharding.Unused != 0 {
		d.warn(check, "walrelay reshard has not finished: if it was interrupted, unused slots may retain WAL", shell("walrelay reshard %d", count))
	}

	if sharding.Count == count {
		if count > 1 {
			d.ok(check, "the table is split into %d shards by %s", count, key)
		}
		return true
	}

	stored, why, err := state.PhaseOf(&d.outbox).ReadIfAvailable(ctx, d.conn, d.server)
	status, slotErr := d.slots.Status(ctx, d.conn)
	switch {
	case why != "" && !d.creatable(ctx, state.For(&d.outbox).SQLName()):
		text, fix := d.explainUnusable(ctx, why)
		d.fail(check, text+": RELAY_SHARDS requires the state table", fix...)
	case err == nil && slotErr == nil && stored.Phase == state.Unknown && !status.Slot:
		d.ok(check, "the relay will split the table into %d shards by %s", count, key)
		return true
	default:
		d.fail(check, fmt.Sprintf("RELAY_SHARDS is %d, but the table's shard count is %d, so the relay would wait", count, sharding.Count),
			do("set RELAY_SHARDS=%d, or run walrelay reshard %d", sharding.Count, count))
	}

	return false
}

// checkShards checks the publication and the slot of each shard.
func (d *database) checkShards(ctx context.Context, canDecode bool) {
	for _, m := range d.shards {
		part := *d
		checker := *d.checker
		checker.cfg.Replication.Slot = m.Names.Slot()
		checker.cfg.Replication.Publication = m.Names.Publication()
		part.checker = &checker
		part.slots = m
		part.outbox = *m.Outbox

		var err error
		part.server, err = m.Outbox.Describe(ctx, d.conn)
		if err != nil {
			d.fail("shards", err.Error())
			return
		}

		part.checkLastSettings(ctx)
		part.checkPause(ctx)

		if d.cfg.Relay.Mode == relay.Polling {
			part.checkLeftoverSlot(ctx)
		} else {
			part.checkStream(ctx, canDecode)
		}
	}
}

// checkShardPublication checks that the publication selects the rows of the shard.
func (d *database) checkShardPublication(ctx context.Context) {
	const check = "publication"
	if err := d.outbox.CheckRowFilters(d.server); err != nil {
		d.noWALWith(check, err)
		return
	}

	if !d.status.Publication && d.canCreatePublication(ctx) {
		d.ok(check, "the relay will create %q at startup", d.cfg.Replication.Publication)
		return
	}

	if err := d.slots.CheckPublication(ctx, d.conn, d.status, d.server); err != nil {
		d.noWALWith(check, err)
		return
	}
	d.ok(check, "%q publishes the inserts of shard %v", d.cfg.Replication.Publication, d.outbox.Shard)
}

// managers returns the slot manager of each shard, or else that of the whole table.
func (d *database) managers() []*slot.Manager {
	if len(d.shards) == 0 {
		return []*slot.Manager{d.slots}
	}
	return d.shards
}
