package admission

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"reflect"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5"

	"walrelay/checkpoint"
	"walrelay/delivery"
	"walrelay/internal/timing"
	"walrelay/postgres"
	"walrelay/postgres/leader"
	"walrelay/postgres/shard"
	"walrelay/postgres/state"
	"walrelay/postgres/table"
)

// gateInterval is how often a relay that may not publish reads the sharding record again.
const gateInterval = 250 * time.Millisecond

// Gate lets a session publish only if the table's stored sharding record allows it. Otherwise the relay
// waits without a lock, so that it does not delay the relays that may publish.
type Gate struct {
	Options
	settings *SettingsGate
	closed   atomic.Pointer[ClosedError] // nil unless the relay waits
	unstored bool                        // the session has found no settings, and leaves storing them to Tables.FinishStart
}

// ClosedError is why the sharding record forbids a relay to publish.
type ClosedError struct {
	mismatch error // nil if the relay only waits for walrelay reshard
}

func (e *ClosedError) Error() string {
	if e.mismatch != nil {
		return e.mismatch.Error()
	}
	return "walrelay reshard is changing the shard count"
}

// queueAdmit runs under the advisory lock, before a session changes the slot or the state.
func (g *Gate) queueAdmit(ctx context.Context, b *postgres.Batch, info table.Info, hasState bool) func() (delivery.Admission, error) {
	switch {
	case !g.Outbox.Shard.Whole():
		return func() (delivery.Admission, error) {
			if err := g.initSharding(ctx, b.Conn, info); err != nil {
				return delivery.Admission{}, err
			}
			return g.queueChecks(ctx, postgres.NewBatch(b.Conn), info)() // b may have been sent before initSharding wrote
		}
	case !hasState:
		return func() (delivery.Admission, error) { return delivery.Admission{}, nil }
	}
	return g.queueChecks(ctx, b, info)
}

// queueChecks compares the relay's settings with the stored sharding record and settings, and then stores them.
func (g *Gate) queueChecks(ctx context.Context, b *postgres.Batch, info table.Info) func() (delivery.Admission, error) {
	sharding := state.ShardingOf(g.Outbox).Queue(ctx, b, info)
	settings := state.SettingsOf(g.Outbox).QueueRecord(ctx, b, info)
	return func() (delivery.Admission, error) {
		layout, err := g.checkRecord(ctx, b.Conn, info, sharding)
		if err != nil {
			return delivery.Admission{}, err
		}

		last, err := settings()
		if err != nil {
			return delivery.Admission{}, err
		}

		stored := last.Settings
		leavesKeep, err := state.Successor{Outbox: g.Outbox, Streams: g.Streams}.CheckAgainst(ctx, b.Conn, info, stored)
		if err != nil {
			return delivery.Admission{}, err
		}

		a := delivery.Admission{
			StopAt:               layout.StopAt,
			LeavingKeep:          leavesKeep,
			ShardedByAggregateID: info.ShardedByAggregateID && !g.Outbox.IgnoresPartitionKey,
		}

		g.unstored = stored.IsZero()
		if g.unstored && g.settings.admitted.Malformed { // every later write preserves part of the entry, and would fail
			return a, state.SettingsOf(g.Outbox).Write(ctx, b.Conn, info, stored)
		}
		if g.unstored {
			return a, nil
		}
		return a, g.recordSettings(ctx, b.Conn, info, stored, a)
	}
}

// recordSettings stores the settings for the next leader and walrelay reshard. If PostgreSQL refuses the
// statement, the session continues, unless RELAY_AFTER_PUBLISH has changed from or to keep, or an outdated Selection would remain.
func (g *Gate) recordSettings(ctx context.Context, conn *pgx.Conn, info table.Info, stored state.Settings, a delivery.Admission) error {
	own := StoredSettings(g.ExactlyOnce, g.Outbox)
	current := g.settings.succeed(stored)
	current.Delivery = own.Delivery
	current.AfterPublish = own.AfterPublish
	current = current.Succeeding(stored, a.LeavingKeep, time.Now().UTC())

	// A session refuses other id columns only later. If it had stored their variables, the previous settings would then wait.
	if !stored.IsZero() && !maps.Equal(current.Current.Variables, stored.Current.Variables) {
		if err := g.VerifyDeadLetters(ctx, conn, info); err != nil {
			return err
		}
	}

	var err error
	switch {
	case reflect.DeepEqual(current, stored):
	case stored.IsZero():
		err = state.SettingsOf(g.Outbox).WriteFirst(ctx, conn, info, current)
	case current.Matches(stored) && current.Marking == stored.Marking:
		err = state.SettingsOf(g.Outbox).Amend(ctx, conn, info, current)
	default:
		err = state.SettingsOf(g.Outbox).Write(ctx, conn, info, current)
	}

	cluster := stored.Routing.Cluster
	if err == nil {
		cluster = current.Routing.Cluster
	}
	g.Cluster.Succeed(stored.Routing.Cluster, cluster)

	switch {
	case postgres.IsPermissionDenied(err): // the session reports missing privileges
		return nil
	case !postgres.IsRefused(conn, err), stored.Keeps() != current.Keeps() && !stored.IsZero(), current.Marking != stored.Marking,
		stored.Pending != "" && !current.Selection.Equal(stored.Selection):
		return err
	}

	current.Leaders = stored.Leaders
	if reflect.DeepEqual(current, stored) { // the next session tries again
		return nil
	}

	g.Log.Warn("cannot store the settings that walrelay reshard verifies", "error", err, "remedy", "restart the relay before you change the shard count")
	return nil
}

func StoredSettings(transactional bool, o *table.Outbox) state.Settings {
	s := state.Settings{Delivery: "at-least-once", AfterPublish: string(cmp.Or(o.AfterPublish, checkpoint.Mark))}
	if transactional {
		s.Delivery = "exactly-once"
	}
	return s
}

// initSharding applies RELAY_SHARDS to a table that has never had a leader or a slot.
func (g *Gate) initSharding(ctx context.Context, conn *pgx.Conn, info table.Info) error {
	o := g.Outbox
	stored, why, err := state.PhaseOf(o).ReadIfAvailable(ctx, conn, info)
	switch {
	case err != nil:
		return err
	case stored.Phase != state.Unknown:
		return nil
	case why != "":
		return &postgres.FatalError{Reason: "RELAY_SHARDS requires walrelay_state", Remedy: why}
	}

	sharding, err := state.ShardingOf(o).Read(ctx, conn, info)
	if err != nil {
		return err
	}
	if sharding.Count > 1 {
		return nil
	}

	whole := g.Slots.ForShard(shard.ID{})
	if err := whole.Names.Resolve(ctx, conn, o.Table); err != nil {
		return err
	}
	status, err := whole.Status(ctx, conn)
	if err != nil {
		return err
	}
	if status.Slot {
		return nil
	}

	// If walrelay_state was dropped, relays with another count may still be publishing.
	holders, err := leader.ReadHolders(ctx, conn, info.TableOID)
	if err != nil {
		return err
	}
	if holders.Reshard {
		return nil
	}

	for id := range holders.Shards {
		if id.Count != o.Shard.Count {
			return fmt.Errorf("a relay with RELAY_SHARDS=%d is active on table %s", id.Count, o.Table)
		}
	}

	key, err := o.ShardKeySQL(info)
	if err != nil {
		return err
	}

	return state.ShardingOf(o).Init(ctx, conn, info, state.Sharding{Count: o.Shard.Count, Key: key})
}

// check returns the sharding record in effect, and a *closedError if the relay may not publish now.
func (g *Gate) Check(ctx context.Context, conn *pgx.Conn, info table.Info) (state.Sharding, error) {
	return g.checkRecord(ctx, conn, info, state.ShardingOf(g.Outbox).Queue(ctx, postgres.NewBatch(conn), info))
}

func (g *Gate) checkRecord(ctx context.Context, conn *pgx.Conn, info table.Info, read func() (state.Sharding, error)) (state.Sharding, error) {
	o := g.Outbox
	sharding, err := read()
	if err != nil {
		return sharding, err
	}

	if err := sharding.Check(o); err != nil {
		return sharding, &ClosedError{err}
	}
	if err := sharding.CheckKey(o, info); err != nil {
		return sharding, err
	}
	if !sharding.Stop && sharding.StopAt == 0 {
		return sharding, nil
	}

	holders, err := leader.ReadHolders(ctx, conn, info.TableOID)
	if err != nil {
		return sharding, err
	}

	if !holders.Reshard {
		// The command was interrupted, or has finished since the first read.
		if now, err := state.ShardingOf(o).Read(ctx, conn, info); err != nil || now != sharding {
			return sharding, errors.Join(err, &ClosedError{})
		}
		sharding.Stop = false
		sharding.StopAt = 0
		return sharding, nil
	}

	if !sharding.Stop {
		status, err := g.Slots.Status(ctx, conn)
		if err != nil {
			return sharding, err
		}
		if status.ConfirmedFlush < sharding.StopAt {
			return sharding, nil
		}
	}

	return sharding, &ClosedError{}
}

// Wait blocks until the sharding record allows the relay to publish. endTerm must make the relay forget what it has published.
func (g *Gate) Wait(ctx context.Context, closed *ClosedError, endTerm func()) error {
	defer g.closed.Store(nil)

	g.close(closed, endTerm)
	return g.Outbox.WithConn(ctx, func(conn *pgx.Conn, info table.Info) error {
		for {
			if _, err := g.Check(ctx, conn, info); !errors.As(err, &closed) {
				return err
			}
			g.close(closed, endTerm)
			if err := timing.Sleep(ctx, gateInterval); err != nil {
				return err
			}
		}
	})
}

// close reports why the relay waits. If the shard count has changed, it ends the term, because relays with
// that count may publish older events of the same keys.
//
// Merely waiting for walrelay reshard keeps the term, or the next session would resend acknowledged events.
// If the count changes and changes back unnoticed, that session finds its name erased from walrelay_state.
func (g *Gate) close(why *ClosedError, endTerm func()) {
	last := g.closed.Swap(why)
	if last != nil && last.Error() == why.Error() {
		return
	}

	if why.mismatch == nil {
		g.Log.Info("waiting for walrelay reshard")
		return
	}

	endTerm()
	g.Log.Warn("not publishing: waiting for the shard count to match", "reason", why.mismatch)
}

// Closed reports whether the relay waits. mismatch is nil if it only waits for walrelay reshard.
func (g *Gate) Closed() (closed bool, mismatch error) {
	if why := g.closed.Load(); why != nil {
		return true, why.mismatch
	}
	return false, nil
}
