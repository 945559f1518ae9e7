package reshard

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/jackc/pgerrcode"

	"walrelay/checkpoint"
	"walrelay/decoder"
	"walrelay/outbox"
	"walrelay/postgres"
	"walrelay/postgres/settle"
	"walrelay/postgres/state"
)

const settleBatch = 2000 // rows per statement

// settlePublished settles the rows that an old shard has published but left pending, because the
// new shards read neither its checkpoint record nor its progress. In exactly-once it also fences the
// shard's producer.
func (c *change) settlePublished(ctx context.Context, s oldShard) error {
	old := s.slots.Outbox
	record, err := c.options.Guarantee.Resume(ctx, c.conn, old, c.info)
	if err != nil {
		return err
	}
	if old.AfterPublish == checkpoint.Keep {
		return nil
	}

	var published []checkpoint.Pending
	if record != nil {
		published = slices.Concat(record.Unsettled, record.Ahead)
	} else {
		published, err = c.deferredRows(ctx, s)
		if err != nil {
			return err
		}
	}

	if len(published) == 0 {
		return nil
	}

	c.options.Log.Info("marking or deleting rows that an old shard has published", "outbox", state.For(old).Name(), "rows", len(published))
	settler := settle.NewSettler(c.conn, old.SettleTarget(c.info), nil)
	for rows := range slices.Chunk(published, settleBatch) {
		err := await(ctx, "published rows to be marked or deleted (see pg_stat_activity for locks)", func(ctx context.Context) (bool, error) {
			outcomes, err := settler.Settle(ctx, rows, nil)
			return !slices.Contains(outcomes, settle.Locked) && !slices.Contains(outcomes, settle.Invisible), err
		})
		if err != nil {
			return err
		}
	}

	return settler.Close(ctx)
}

// deferredRows returns the rows between the settled and the published position of an at-least-once
// stream. Only the slot can tell which rows those are. If it is unreadable, the result is incomplete.
func (c *change) deferredRows(ctx context.Context, s oldShard) ([]checkpoint.Pending, error) {
	if s.state.Phase != state.Streaming || !s.slot.Usable(c.info) {
		return nil, nil
	}

	progress, err := state.ProgressOf(s.slots.Outbox).Read(ctx, c.conn, c.info, s.slots.Names.Stream())
	if err != nil {
		return nil, err
	}
	if !progress.Settled.Before(progress.Published) || progress.Published.LSN < s.slot.ConfirmedFlush {
		return nil, nil
	}

	var rows []checkpoint.Pending
	err = await(ctx, "the walsender of an old shard to exit", func(ctx context.Context) (_ bool, err error) {
		rows, err = c.peek(ctx, s, progress.Settled, progress.Published)
		if postgres.HasCode(err, pgerrcode.ObjectInUse) { // the slot is still active
			return false, nil
		}
		return true, err
	})
	if err == nil || ctx.Err() != nil || c.conn.IsClosed() {
		return rows, err
	}

	c.options.Log.Warn("cannot read an old slot: published rows that are still pending will be published again", "slot", s.slots.Names.Slot(), "error", err)
	return rows, nil
}

// peek returns the outbox rows of a shard's stream from one position up to another, without
// advancing the slot. After an error it returns the rows that it has read so far.
func (c *change) peek(ctx context.Context, s oldShard, from, to outbox.Position) (found []checkpoint.Pending, err error) {
	old := s.slots.Outbox
	names := s.slots.Names
	generation, err := old.ReadIDGeneration(ctx, c.conn, c.info, names.Slot())
	if err != nil {
		return nil, err
	}

	d := decoder.New(old.Table, old.Columns, 0)
	d.Read(c.info.Model.DecoderOptions)
	d.AcceptOutdated(c.info.Columns)

	// A position holds the start of a commit record, so decoding must continue past it.
	var at outbox.Position
	err = s.slots.Peek(ctx, c.conn, to.LSN+1, func(message []byte) error {
		kind, err := d.Decode(message)
		if _, oneRow := errors.AsType[*decoder.RowError](err); err != nil && !oneRow {
			return err
		}

		switch kind {
		case decoder.KindBegin:
			at = outbox.Position{LSN: d.Begin().FinalLSN}
		case decoder.KindInsert:
			if ev := d.Event(); ev != nil && !at.Before(from) && at.Before(to) {
				row := checkpoint.RowOf(ev)
				xid := d.Begin().XID
				if c.info.Model.ReusableIDs() {
					row = row.WithOrigin(generation.At(at.LSN), xid)
				}
				if row.IsComplete() {
					found = append(found, checkpoint.Pending{Row: row, XID: xid})
				}
			}

			at.Ordinal++
		}
		return nil
	})
	if err != nil {
		return found, fmt.Errorf("read slot %q: %w", names.Slot(), err)
	}

	return found, nil
}
