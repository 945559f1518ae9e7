package chaos

import (
	"context"
	"time"

	"github.com/jackc/pglogrepl"
	"github.com/jackc/pgx/v5"

	"walrelay/test/staterow"
)

const (
	sampleInterval = 200 * time.Millisecond
	sampleTimeout  = 5 * time.Second // per sample; the table may be locked or the server down
	maxSamples     = 20              // limit on samples that wait for the slot to pass them
)

// sample lists the rows that were unpublished at one moment.
type sample struct {
	rows []int64
	lsn  pglogrepl.LSN // all the rows committed before this LSN
}

// monitorSlot continuously checks that every row committed before the slot's confirmed LSN is
// marked as published. That holds only while walrelay_state shows the phase "streaming" and no
// open WAL gap: a recreated slot starts after pending rows, which the open gap makes the relay poll.
// It does not hold while the stored setting is keep.
func (w *world) monitorSlot(ctx context.Context) error {
	for ctx.Err() == nil {
		w.monitorSession(ctx)
		select {
		case <-ctx.Done():
		case <-time.After(sampleInterval):
		}
	}
	return nil
}

// monitorSession samples on one connection until it fails or ctx ends.
func (w *world) monitorSession(ctx context.Context) {
	conn, err := pgx.Connect(ctx, w.f.DB.URL())
	if err != nil {
		return
	}
	defer func() {
		closing, cancel := context.WithTimeout(context.WithoutCancel(ctx), time.Second)
		defer cancel()
		conn.Close(closing)
	}()

	var open []sample // not yet confirmed by the slot, oldest first
	for {
		if open, err = w.sample(ctx, conn, open); err != nil {
			return
		}
		select {
		case <-ctx.Done():
			return
		case <-time.After(sampleInterval):
		}
	}
}

// sample checks the samples that the slot has passed and takes a new one. To avoid false alarms, it
// reads the slot's LSN before checking rows, and the new sample's LSN after its rows.
func (w *world) sample(ctx context.Context, conn *pgx.Conn, open []sample) ([]sample, error) {
	ctx, cancel := context.WithTimeout(ctx, sampleTimeout)
	defer cancel()
	var slot pglogrepl.LSN // 0 unless streaming
	if err := conn.QueryRow(ctx, `SELECT coalesce(max(confirmed_flush_lsn), '0/0')::text FROM pg_replication_slots, walrelay_state
		WHERE outbox = 'outbox' AND shard = `+staterow.Phase+` AND slot_name = $1 AND phase = 'streaming'
		  AND (SELECT snapshot::json ->> 'open' FROM walrelay_state WHERE outbox = 'outbox' AND shard = `+staterow.Gap+`) IS DISTINCT FROM 'true'
		  AND (SELECT snapshot::json ->> 'after_publish' FROM walrelay_state WHERE outbox = 'outbox' AND shard = `+staterow.Settings+`) = 'mark'`,
		w.f.Slot).Scan(&slot); err != nil {
		return nil, err
	}

	for len(open) > 0 && open[0].lsn <= slot {
		left, err := w.unmarked(ctx, conn, "id = ANY ($1)", open[0].rows)
		if err != nil {
			return nil, err
		}
		if len(left) > 0 {
			w.violated(noEarlyAck, "the slot has confirmed %s, rows committed before %s are not marked: %v", slot, open[0].lsn, left[:min(len(left), 5)])
		}

		w.mu.Lock()
		w.mu.samples++
		w.mu.Unlock()
		open = open[1:]
	}
	if len(open) == maxSamples {
		return open, nil
	}

	rows, err := w.unmarked(ctx, conn, "$1::bigint[] IS NULL", nil)
	if err != nil {
		return nil, err
	}
	now := sample{rows: rows}
	err = conn.QueryRow(ctx, "SELECT pg_current_wal_insert_lsn()::text").Scan(&now.lsn)
	return append(open, now), err
}

func (w *world) unmarked(ctx context.Context, conn *pgx.Conn, which string, ids []int64) ([]int64, error) {
	rows, err := conn.Query(ctx, "SELECT id FROM "+w.f.Table.SQL()+" WHERE published_at IS NULL AND "+which, ids)
	if err != nil {
		return nil, err
	}
	return pgx.CollectRows(rows, pgx.RowTo[int64])
}
