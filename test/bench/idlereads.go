package main

import (
	"context"
	"errors"
	"fmt"
	"time"
)

// idleReads counts what an idle relay reads from a table without an index on pending rows, with
// --standing published rows and with a tenth of them.
func (b *bench) idleReads(ctx context.Context) error {
	for _, rows := range []int{b.retainedRows / 10, b.retainedRows} {
		d, err := b.databaseOf(ctx, fmt.Sprint("idle_reads_", rows), shape{hot: true})
		if err != nil {
			return err
		}
		if err := errors.Join(d.countIdleReads(ctx, rows), d.close()); err != nil {
			return err
		}
	}
	return nil
}

// idleReadsTime covers the start of the relay and two rounds of the reconciliation scan.
const idleReadsTime = 70 * time.Second

func (d *database) countIdleReads(ctx context.Context, rows int) error {
	// Narrow, dense rows without the event id's index keep the setup short.
	err := execute(ctx, d.adminURL(), "ALTER TABLE outbox DROP CONSTRAINT outbox_event_id_key, SET (fillfactor = 99, autovacuum_enabled = off)",
		fmt.Sprintf(`INSERT INTO outbox (event_id, aggregate_type, aggregate_id, event_type, published_at)
			SELECT (SELECT gen_random_uuid()), '', '', '', now() FROM (SELECT generate_series(1, %d)) n`, rows), "ANALYZE outbox")
	if err == nil {
		err = d.slots(ctx, "idle")
	}
	if err != nil {
		return err
	}
	p, err := d.start(ctx, launch{url: d.url(), slot: d.slot("idle"), after: "mark"})
	if err != nil {
		return err
	}
	// Backends report their statistics when they exit.
	if err := errors.Join(sleepUntil(ctx, p.started.Add(idleReadsTime)), p.stop(), sleepUntil(ctx, time.Now().Add(time.Second))); err != nil {
		return err
	}
	var read float64
	if err := d.conn.QueryRow(ctx, `SELECT seq_tup_read + (SELECT sum(idx_tup_read) FROM pg_stat_user_indexes i WHERE i.relid = t.relid)
		FROM pg_stat_user_tables t WHERE relname = 'outbox'`).Scan(&read); err != nil {
		return fmt.Errorf("read the statistics of the outbox: %w", err)
	}
	d.result.record(fmt.Sprintf("reads of an idle relay in its first %v, %d rows", idleReadsTime, rows), read, "rows")
	return nil
}
