package reshard

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/jackc/pglogrepl"

	"walrelay/checkpoint"
	"walrelay/postgres"
	"walrelay/postgres/leader"
	"walrelay/postgres/slot"
	"walrelay/postgres/state"
)

// leaderGrace is how long a shard with unpublished WAL may lack a leader. It exceeds the relay's
// longest backoff.
const leaderGrace = 20 * time.Second

// oldShard is the stored state of a shard that is being replaced.
type oldShard struct {
	slots  *slot.Manager
	slot   slot.Status
	state  state.State
	record state.SlotRecord
	gap    state.Gap

	settings state.Settings // of its last leader
}

type oldShards []oldShard

func (c *change) survey(ctx context.Context) (all oldShards, err error) {
	err = c.eachShard(ctx, c.sharding.Count, func(m *slot.Manager) (err error) {
		s := oldShard{slots: m}
		why := ""
		s.state, why, err = state.PhaseOf(m.Outbox).ReadIfAvailable(ctx, c.conn, c.info)
		if err != nil {
			return err
		}
		if why != "" {
			return &postgres.FatalError{Reason: "shards require walrelay_state", Remedy: why}
		}

		messages, err := state.MessagesOf(m.Outbox).Read(ctx, c.conn, c.info)
		if err := cmp.Or(err, messages.Check(m.Outbox, c.info)); err != nil {
			return err
		}

		s.record, s.gap, err = state.SlotOf(m.Outbox).Read(ctx, c.conn)
		if err != nil {
			return err
		}

		s.settings, err = state.SettingsOf(m.Outbox).Read(ctx, c.conn, c.info)
		if err != nil {
			return err
		}

		s.slot, err = m.Status(ctx, c.conn)
		if err == nil && c.options.Streams {
			err = m.CheckNames(ctx, c.conn, c.info, s.record)
		}

		all = append(all, s)
		return err
	})
	return all, err
}

// streaming reports whether the slots hold every unpublished event.
func (old oldShards) streaming() bool {
	return !slices.ContainsFunc(old, func(s oldShard) bool {
		return s.state.Phase != state.Streaming || s.state.Moved || s.gap.Open || !s.slot.Slot || s.slot.Lost() || !s.slot.Publishes()
	})
}

// streamedSince reports whether no shard has left its stream since an earlier survey.
func (old oldShards) streamedSince(before oldShards) bool {
	return old.streaming() && slices.EqualFunc(old, before, func(a, b oldShard) bool { return a.state == b.state && a.gap.At.Equal(b.gap.At) })
}

func (old oldShards) hasSlot() bool {
	return slices.ContainsFunc(old, func(s oldShard) bool { return s.slot.Slot })
}

// neverLed counts the shards that have not completed a first start.
func (old oldShards) neverLed() (n int) {
	for _, s := range old {
		if s.state.Phase == state.Unknown {
			n++
		}
	}
	return n
}

// deletedAt returns when the application last deleted an unpublished row, or 0.
func (old oldShards) deletedAt() (at int64) {
	for _, s := range old {
		at = max(at, s.record.DeletedAt)
	}
	return at
}

func refuse(reason, remedy string) error {
	return &postgres.FatalError{Reason: "cannot change the shard count: " + reason, Remedy: remedy}
}

// checkSettings returns an error unless the command has the settings of the relays. With others it
// could overlook a checkpoint record, settle rows wrongly, or take published rows for pending ones.
func (c *change) checkSettings(old oldShards) error {
	for _, s := range old {
		switch {
		case s.state.Phase == state.Unknown: // nothing is published
		case s.settings.IsZero():
			return refuse("no relay has stored its RELAY_DELIVERY and RELAY_AFTER_PUBLISH",
				fmt.Sprintf("run a relay of this release with RELAY_SHARDS=%d first", c.sharding.Count))
		case !s.settings.Matches(c.options.Settings):
			return refuse(fmt.Sprintf("the relay of %s last ran with %s, but this command has %s", state.For(s.slots.Outbox).Name(), s.settings, c.options.Settings),
				"use the same values for this command and all relays, or events could be duplicated")
		}
	}
	return nil
}

// check returns an error if the count cannot be changed safely, in the WAL or else from the table.
func (c *change) check(ctx context.Context, old oldShards, inWAL bool) error {
	stream := fmt.Sprintf("run a relay with RELAY_SHARDS=%d until every shard streams, then repeat this command without --from-table", c.sharding.Count)
	switch {
	case inWAL:
		p, err := state.PauseOf(c.outbox).ReadAll(ctx, c.conn, c.info)
		if err == nil && !p.Since.IsZero() {
			return refuse("the relay is paused, so it cannot finish its stream", "run walrelay resume first, or add --from-table")
		}
		return err
	case old.neverLed() == len(old) && !old.hasSlot():
		return nil
	case old.neverLed() > 0:
		return refuse("a slot or shard has never been read by a relay, so it is unknown which rows are published",
			fmt.Sprintf("run a relay with RELAY_SHARDS=%d first", c.sharding.Count))
	case c.outbox.AfterPublish == checkpoint.Keep:
		return refuse("with RELAY_AFTER_PUBLISH=keep, the table does not show which rows are published", stream)
	case old.deletedAt() != 0 && (c.options.Streams || old.hasSlot()):
		return refuse("the application deletes rows before they are published, so some events exist only in the WAL", stream)
	}
	return nil
}

// finishStreams lets the stopped relays publish all that has committed so far, stops them again and
// returns the LSN at which they ended. It returns 0 if a shard has fallen back to polling, because
// that may have published later rows.
func (c *change) finishStreams(ctx context.Context) (pglogrepl.LSN, error) {
	before, err := c.survey(ctx)
	if err != nil {
		return 0, err
	}
	if !before.streaming() {
		return 0, nil
	}

	var at pglogrepl.LSN
	if err := c.conn.QueryRow(ctx, "SELECT pg_current_wal_insert_lsn()").Scan(&at); err != nil {
		return 0, fmt.Errorf("read the WAL insert position: %w", err)
	}

	c.sharding.Stop = false
	c.sharding.StopAt = at
	if err := state.ShardingOf(c.outbox).Write(ctx, c.conn, c.info, c.sharding); err != nil {
		return 0, err
	}
	if err := c.lock.Release(ctx); err != nil {
		return 0, err
	}
	if err := c.awaitStreams(ctx, before, at); err != nil {
		return 0, err
	}
	if err := c.stopRelays(ctx); err != nil {
		return 0, err
	}

	now, err := c.survey(ctx)
	if err != nil {
		return 0, err
	}
	if !now.streamedSince(before) || len(now.before(at)) > 0 {
		return 0, nil
	}

	return at, nil
}

// before returns the shards that have not confirmed an LSN.
func (old oldShards) before(at pglogrepl.LSN) oldShards {
	return slices.DeleteFunc(slices.Clone(old), func(s oldShard) bool { return s.slot.ConfirmedFlush >= at })
}

// awaitStreams waits until all shards have confirmed an LSN, or one has left its stream.
func (c *change) awaitStreams(ctx context.Context, before oldShards, at pglogrepl.LSN) error {
	c.options.Log.Info("waiting for the old shards to finish their streams", "lsn", at.String())
	leaderSeen := time.Now()
	return await(ctx, "the old shards to publish their backlog (see walrelay status)", func(ctx context.Context) (bool, error) {
		now, err := c.survey(ctx)
		if err != nil {
			return true, err
		}
		if !now.streamedSince(before) || len(now.before(at)) == 0 {
			return true, nil
		}

		holders, err := leader.ReadHolders(ctx, c.conn, c.info.TableOID)
		if len(holders.Shards) > 0 {
			leaderSeen = time.Now()
		} else if err == nil && time.Since(leaderSeen) > leaderGrace {
			err = &postgres.FatalError{
				Reason: fmt.Sprintf("no relay reads slot %q, which may hold unpublished events", now.before(at)[0].slots.Names.Slot()),
				Remedy: fmt.Sprintf("start a relay of this release with RELAY_SHARDS=%d; "+
					"or add --from-table, unless the application deletes rows before they are published", c.sharding.Count),
			}
		}
		return false, err
	})
}
