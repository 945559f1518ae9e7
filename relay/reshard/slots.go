package reshard

import (
	"context"
	"errors"
	"time"

	"github.com/jackc/pglogrepl"

	"walrelay/internal/timing"
	"walrelay/outbox"
	"walrelay/postgres"
	"walrelay/postgres/pgbugs"
	"walrelay/postgres/shard"
	"walrelay/postgres/slot"
	"walrelay/postgres/state"
)

const (
	walsenderGrace = 5 * time.Second  // how long the walsender of a stopped relay may take to exit
	writerGrace    = 10 * time.Second // how long to wait for the transactions that keep a publication from being dropped
	writerPause    = time.Second      // between two attempts, each of which can delay the table's writers
)

// eachShard calls f for each of count shards, until it fails.
func (c *change) eachShard(ctx context.Context, count int, f func(*slot.Manager) error) error {
	for _, id := range shard.All(count) {
		m := c.options.Table.ForShard(id)
		if err := m.Names.Resolve(ctx, c.conn, c.outbox.Table); err != nil {
			return err
		}
		if err := f(m); err != nil {
			return err
		}
	}
	return nil
}

// prepare creates the publications of the new shards and, for a change in the WAL, their slots. The
// old shards keep publishing meanwhile.
func (c *change) prepare(ctx context.Context, inWAL bool) error {
	c.sharding.Unused = c.options.Count
	if err := state.ShardingOf(c.outbox).Write(ctx, c.conn, c.info, c.sharding); err != nil {
		return err
	}
	if err := c.dropSlots(ctx, c.options.Count); err != nil { // they may predate their publications
		return err
	}
	if err := c.createPublications(ctx); err != nil {
		return err
	}
	if !inWAL {
		return nil
	}

	if err := c.createSlots(ctx); err != nil {
		return err
	}
	return c.awaitWriters(ctx)
}

func (c *change) createSlots(ctx context.Context) error {
	return c.eachShard(ctx, c.options.Count, func(m *slot.Manager) error {
		c.options.Log.Info("creating slot; this waits for running write transactions", "slot", m.Names.Slot())
		status, err := m.Status(ctx, c.conn)
		if err != nil {
			return err
		}
		c.publications[m.Outbox.Shard] = state.PublicationRecord{Version: status.Version, TableOID: status.TableOID, TableSince: status.Current}
		return m.CreateWithSQL(ctx, c.conn, c.info)
	})
}

// awaitWriters waits for the transactions inside which a new slot may have started. They then commit before the LSN at
// which the old shards stop, and those publish them.
func (c *change) awaitWriters(ctx context.Context) error {
	if !pgbugs.IncompleteSlot.Affects(c.info.Version) {
		return nil
	}

	c.options.Log.Info("waiting for running write transactions, whose events the new slots may lack on this release of PostgreSQL")
	writers, err := slot.FindOpenWriters(ctx, c.conn)
	if err != nil {
		return err
	}
	return await(ctx, "the running write transactions to end (see pg_stat_activity, column backend_xid, and pg_prepared_xacts)", writers.Ended)
}

func (c *change) createPublications(ctx context.Context) error {
	if !c.options.Streams {
		return nil
	}
	return c.options.Table.RepairShardPublications(ctx, c.conn, c.options.Count)
}

// startStreamsAt makes the new shards skip what committed before an LSN. Advancing their slots
// would not do, because a crash of PostgreSQL can undo that.
func (c *change) startStreamsAt(ctx context.Context, at pglogrepl.LSN, deletedAt int64) error {
	return c.eachShard(ctx, c.options.Count, func(m *slot.Manager) error {
		stored, err := state.ProgressOf(m.Outbox).Claim(ctx, c.conn.PgConn(), c.info, state.Progress{Settled: outbox.Position{LSN: at}}, m.Names.Stream())
		if err != nil {
			return err
		}
		if !stored {
			return state.ErrLocked
		}

		if err := state.PublicationOf(m.Outbox).Write(ctx, c.conn, c.info, c.publications[m.Outbox.Shard]); err != nil {
			return err
		}

		_, err = state.SlotOf(m.Outbox).Write(ctx, c.conn, c.info, state.SlotRecord{Slot: m.Names.Slot(), Confirmed: at, DeletedAt: deletedAt})
		return err
	})
}

// cleanUp withdraws the instructions to the relays, and drops unused slots and publications.
func (c *change) cleanUp(ctx context.Context) error {
	if c.sharding.Unused == 0 {
		return nil
	}

	c.sharding.Stop = false
	c.sharding.StopAt = 0
	if err := state.ShardingOf(c.outbox).Write(ctx, c.conn, c.info, c.sharding); err != nil {
		return err
	}
	if err := c.dropSlots(ctx, c.sharding.Unused); err != nil {
		return err
	}
	if err := c.dropPublications(ctx, c.sharding.Unused); err != nil {
		return err
	}

	c.sharding.Unused = 0
	return state.ShardingOf(c.outbox).Write(ctx, c.conn, c.info, c.sharding)
}

// dropPublications leaves those that it cannot drop to the operator. An unused publication retains no WAL.
func (c *change) dropPublications(ctx context.Context, count int) error {
	var err error
	deadline := time.Now().Add(writerGrace)
	return c.eachShard(ctx, count, func(m *slot.Manager) error {
		if !postgres.IsLockTimeout(err) { // once it has given up, further attempts would only delay the writers
			err = m.DropShardPublication(ctx, c.conn)
		}

		for postgres.IsLockTimeout(err) && time.Now().Before(deadline) && timing.Sleep(ctx, writerPause) == nil {
			err = m.DropShardPublication(ctx, c.conn)
		}

		if postgres.IsLockTimeout(err) || postgres.IsPermissionDenied(err) {
			c.options.Log.Warn("an unused publication remains", "publication", m.Names.Publication(), "error", errors.Unwrap(err),
				"remedy", "run as its owner:"+postgres.ShowSQL("BEGIN; %s; COMMIT", m.DropPublicationSQL()))
			return nil
		}
		return err
	})
}

func (c *change) dropSlots(ctx context.Context, count int) error {
	return c.eachShard(ctx, count, func(m *slot.Manager) error {
		err := slot.Apply(ctx, c.conn, c.options.Log, slot.Change{Slot: m.Names.Slot(), Owner: m.Owner(), Reason: "walrelay reshard", Grace: walsenderGrace})
		if _, foreign := errors.AsType[*slot.ForeignError](err); foreign {
			c.options.Log.Warn("not dropping a slot with another owner", "reason", err)
			return nil
		}
		return err
	})
}
