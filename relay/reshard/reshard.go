// Package reshard changes the number of shards of an outbox table while writers continue. It
// publishes nothing itself. Users may not rely on this package.
//
// One transaction switches the count, while the table's advisory lock keeps every relay out. If the
// old shards stream, they first publish exactly the transactions that committed before a chosen
// LSN, and the new ones start there. Otherwise the new shards start with the table's pending rows.
//
// Everything runs on the connection that holds the command's lock. If it is lost before the switch,
// the old shards continue by themselves. The next run removes what was left over.
package reshard

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"time"

	"github.com/jackc/pglogrepl"
	"github.com/jackc/pgx/v5"

	"walrelay/delivery"
	"walrelay/internal/timing"
	"walrelay/postgres"
	"walrelay/postgres/leader"
	"walrelay/postgres/shard"
	"walrelay/postgres/slot"
	"walrelay/postgres/state"
	"walrelay/postgres/table"
	"walrelay/postgres/tablecheck"
)

const (
	checkInterval  = 100 * time.Millisecond
	cleanupTimeout = 30 * time.Second // for undoing a failed attempt
)

// Options describe the table and the change.
type Options struct {
	Table     *slot.Manager // of the whole table
	Count     int           // the new shard count
	Guarantee delivery.Guarantee
	Settings  state.Settings // must match those of the relays
	Streams   bool           // RELAY_MODE allows streaming
	FromTable bool           // do not wait for the old shards' streams
	Log       *slog.Logger
}

// change is one run of the command.
type change struct {
	options  Options
	outbox   *table.Outbox
	conn     *pgx.Conn
	info     table.Info
	lock     *leader.Lock   // of the whole table
	sharding state.Sharding // as stored

	publications map[shard.ID]state.PublicationRecord // of the new shards, before their slots existed
}

// Run sets the shard count and returns the previous one. If it is already set, Run only completes
// an interrupted change and corrects the publications.
func Run(ctx context.Context, o Options) (previous int, err error) {
	c, err := open(ctx, o)
	if err != nil {
		return 0, err
	}

	previous = c.sharding.Count
	err = c.run(ctx)

	ctx, done := context.WithTimeout(context.WithoutCancel(ctx), cleanupTimeout)
	defer done()

	c.conn.Close(ctx)
	if err == nil || c.sharding.Unused == 0 {
		return previous, err
	}

	c, cleanupErr := open(ctx, o) // a cancelled statement closes its connection, so use a new one
	if cleanupErr == nil {
		defer c.conn.Close(ctx)
		cleanupErr = c.cleanUp(ctx)
	}
	if cleanupErr != nil {
		err = fmt.Errorf("%w; unused slots may retain WAL until you run walrelay reshard again: %v", err, cleanupErr)
	}

	return previous, err
}

// open connects and waits for the command's lock.
func open(ctx context.Context, o Options) (_ *change, err error) {
	c := &change{options: o, outbox: o.Table.Outbox, publications: make(map[shard.ID]state.PublicationRecord)}
	c.conn, err = postgres.Connect(ctx, c.outbox.Database, leader.IdleTimeout)
	if err != nil {
		return nil, err
	}
	defer func() {
		if err != nil {
			c.conn.Close(ctx)
		}
	}()

	c.info, err = tablecheck.Inspect(ctx, c.conn, c.outbox)
	if err != nil {
		return nil, err
	}

	c.lock = leader.New(c.conn.PgConn(), c.info.TableOID, shard.ID{})
	own := leader.NewReshard(c.conn.PgConn(), c.info.TableOID)
	if err := await(ctx, "another walrelay reshard of this table to end", own.TryAcquire); err != nil {
		return nil, err
	}

	c.sharding, err = state.ShardingOf(c.outbox).Read(ctx, c.conn, c.info)
	c.info = c.outbox.WithShardKey(c.info, c.sharding.Key)
	return c, err
}

func (c *change) run(ctx context.Context) (err error) {
	if err := c.cleanUp(ctx); err != nil {
		return err
	}

	next := state.Sharding{Count: c.options.Count, Unused: c.sharding.Count}
	if next.Count > 1 {
		next.Key, err = c.outbox.ShardKeySQL(c.info)
		if err != nil {
			return err
		}
		if err := c.sharding.CheckKey(c.outbox, c.info); err != nil {
			return err
		}
	}

	if next.Count == c.sharding.Count {
		return c.createPublications(ctx)
	}

	old, err := c.survey(ctx)
	if err != nil {
		return err
	}

	if err := c.checkSettings(old); err != nil {
		return err
	}

	inWAL := old.streaming() && c.options.Streams && !c.options.FromTable
	if err := c.check(ctx, old, inWAL); err != nil {
		return err
	}
	if err := c.prepare(ctx, inWAL); err != nil {
		return err
	}
	if err := c.stopRelays(ctx); err != nil {
		return err
	}

	var at pglogrepl.LSN
	if inWAL {
		at, err = c.finishStreams(ctx)
		if err != nil {
			return err
		}
	}

	if err := c.switchTo(ctx, next, at); err != nil {
		return err
	}
	if err := c.lock.Release(ctx); err != nil {
		return err
	}

	return c.cleanUp(ctx)
}

// stopRelays returns once it holds the table's advisory lock. Every later session reads the sharding record
// anew.
func (c *change) stopRelays(ctx context.Context) error {
	c.sharding.Stop = true
	if err := state.ShardingOf(c.outbox).Write(ctx, c.conn, c.info, c.sharding); err != nil {
		return err
	}

	c.options.Log.Info("waiting for the relays to release the table")
	return await(ctx, "the relays to release the table (check that they can reach Kafka)", func(ctx context.Context) (bool, error) {
		acquired, err := c.lock.TryAcquire(ctx)
		if err != nil {
			return acquired, err
		}
		if acquired {
			return true, nil
		}

		// Repeat the notification, because a session may not have been listening yet.
		return false, pgx.BeginFunc(ctx, c.conn, func(tx pgx.Tx) error { return c.outbox.NotifyRequest(ctx, tx) })
	})
}

// switchTo stores the new sharding record. The new shards stream from at, or start from the table if it is 0.
func (c *change) switchTo(ctx context.Context, next state.Sharding, at pglogrepl.LSN) error {
	old, err := c.survey(ctx)
	if err != nil {
		return err
	}

	if err := c.checkSettings(old); err != nil { // a leader may have changed since the first check
		return err
	}

	phase := state.Streaming
	if at == 0 {
		phase = state.Polling
		if old.neverLed() == len(old) {
			phase = state.Unknown
		}

		if err := c.check(ctx, old, false); err != nil {
			return err
		}

		if old.hasSlot() {
			c.options.Log.Warn("the old slots are not read to their end: pending rows are published from the table, but rows that the application has deleted are not")
		}

		if err := c.dropSlots(ctx, next.Count); err != nil { // they would replay what the old shards published
			return err
		}
	}

	for _, s := range old {
		if err := c.settlePublished(ctx, s); err != nil {
			return err
		}
	}

	settings := c.options.Settings
	settings.Selection = old[0].settings.Selection
	for _, s := range old {
		if !s.settings.Selection.Equal(settings.Selection) {
			settings.Selection = state.Selection{}
		}
		settings.Naming = cmp.Or(settings.Naming, s.settings.Naming)
		if settings.Current.Variables == nil || s.settings.Changes.Topics.After(settings.Changes.Topics) {
			settings.Leaders = s.settings.Leaders
		}
		settings.Marking = settings.Latest(s.settings.Marking)
	}

	err = pgx.BeginFunc(ctx, c.conn, func(pgx.Tx) error {
		if err := state.ShardingOf(c.outbox).Switch(ctx, c.conn, c.info, c.sharding.Count, next, phase); err != nil {
			return err
		}

		err := c.eachShard(ctx, next.Count, func(m *slot.Manager) error { // the count may change again before a relay starts
			return state.SettingsOf(m.Outbox).Write(ctx, c.conn, c.info, settings)
		})
		if err != nil {
			return err
		}
		if at == 0 {
			return nil
		}
		return c.startStreamsAt(ctx, at, old.deletedAt())
	})
	if err != nil {
		return err
	}

	start := "the table's pending rows"
	if at != 0 {
		start = "LSN " + at.String()
	}

	c.options.Log.Info("shard count changed", "shards", next.Count, "start", start)
	c.sharding = next
	return nil
}

// await polls a condition. what describes it in the error if ctx ends first.
func await(ctx context.Context, what string, condition func(context.Context) (bool, error)) error {
	for {
		met, err := condition(ctx)
		if err == nil && !met {
			err = timing.Sleep(ctx, checkInterval)
		}
		if err != nil && errors.Is(ctx.Err(), context.DeadlineExceeded) {
			return fmt.Errorf("timed out waiting for %s: %w", what, ctx.Err())
		}
		if err != nil {
			return err
		}
		if met {
			return nil
		}
	}
}
