package main

import (
	"context"
	"errors"
	"fmt"
	"time"
)

// big drains a backlog that consists of one transaction. PostgreSQL spills it to disk and sends it
// after decoding the commit. The relay's memory use must not depend on its size.
func (b *bench) big(ctx context.Context) error {
	d, err := b.database(ctx, "big")
	if err != nil {
		return err
	}
	all, err := d.bigTrials(ctx)
	if err := errors.Join(err, d.close()); err != nil {
		return err
	}
	b.result.Big = all
	var peak int64
	for _, f := range all {
		if isRelay(f) {
			peak = max(peak, f.Peak)
			b.result.record(fmt.Sprintf("one transaction of %d rows ÷ no-op reader, %s", f.Rows, f.What), f.Ratio, "")
		}
	}
	b.result.record(fmt.Sprintf("peak RSS, one transaction of %d rows", b.rows), mib(peak), "MiB")
	return nil
}

func (d *database) bigTrials(ctx context.Context) ([]drainResult, error) {
	trials := []trial{{slot: "null_0"}, {slot: "keep", after: "keep"}, {slot: "null_1"}, {slot: "mark", after: "mark"}, {slot: "null_2"}}
	for _, t := range trials {
		if err := d.slots(ctx, t.slot); err != nil {
			return nil, err
		}
	}
	if err := d.fill(ctx, d.rows, d.rows, overrides{}); err != nil {
		return nil, err
	}
	var all []drainResult
	for _, t := range trials {
		var f drainResult
		var err error
		if t.after == "" {
			f, err = d.runNoop(ctx, t.slot, d.rows)
		} else {
			f, err = d.drainWithRelay(ctx, t, d.rows)
		}
		if err != nil {
			return nil, err
		}
		d.logDrain(f)
		all = append(all, f)
	}
	compare(all)
	return all, nil
}

const (
	largeRows  = 300
	largeBytes = 900_000 // payload size; Kafka's default limit is 1,000,012 bytes per batch
)

// large measures catch-up with rows so large that only a few can be in flight at once.
func (b *bench) large(ctx context.Context) error {
	d, err := b.database(ctx, "large")
	if err != nil {
		return err
	}
	f, err := d.largeTrial(ctx)
	if err := errors.Join(err, d.close()); err != nil {
		return err
	}
	b.logDrain(f)
	b.result.Large = f
	b.result.record("rows of 900 kB", f.Rate*largeBytes/1e6, "MB/s")
	b.result.record("peak RSS, rows of 900 kB", mib(f.Peak), "MiB")
	return nil
}

func (d *database) largeTrial(ctx context.Context) (drainResult, error) {
	if err := d.slots(ctx, "mark"); err != nil {
		return drainResult{}, err
	}
	rows := min(largeRows, d.rows/10)
	began := time.Now()
	// Random hex digits limit what PostgreSQL and Kafka gain from compression.
	_, err := d.conn.Exec(ctx, fmt.Sprintf(`DO $$ BEGIN FOR i IN 1..%d LOOP
		INSERT INTO outbox (aggregate_type, aggregate_id, event_type, payload)
		SELECT 'order', 'customer-' || i, 'OrderCreated', jsonb_build_object('scan', string_agg(md5(random()::text), ''))
		FROM generate_series(1, %d);
		COMMIT;
	END LOOP; END $$`, rows, largeBytes/32))
	if err != nil {
		return drainResult{}, fmt.Errorf("fill the backlog: %w", err)
	}
	d.logf("%d rows of %d bytes, in %.1f s", rows, largeBytes, time.Since(began).Seconds())
	return d.drainWithRelay(ctx, trial{slot: "mark", after: "mark"}, rows)
}
