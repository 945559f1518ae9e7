package main

import (
	"context"
	"errors"
	"fmt"
	"time"

	"walrelay/internal/localdev/child"
)

const (
	distantListener = "DISTANT" // the broker's listener that advertises bench.kafkaDelay

	wideRowBytes = 10_000
	maxWideRows  = 30_000
)

// wideRowsSQL inserts %d rows of 10 kB, 30 per transaction. The payloads hardly compress.
const wideRowsSQL = `DO $$ DECLARE payloads jsonb[] := ARRAY(
  SELECT jsonb_build_object('p', string_agg(md5(n || '-' || part), '')) FROM generate_series(1, 30) n, generate_series(1, 312) part GROUP BY n);
BEGIN FOR i IN 1..%d BY 30 LOOP
  INSERT INTO outbox (aggregate_type, aggregate_id, event_type, payload)
  SELECT 'order', i + n, 'OrderCreated', p FROM unnest(payloads) WITH ORDINALITY u (p, n);
  COMMIT;
END LOOP; END $$`

// kafkaTrial is one catch-up through the delay proxy.
type kafkaTrial struct {
	what      string
	roundTrip time.Duration
	length    time.Duration // of the measurement, unless the backlog ends first
	setting   string
}

// kafkaDistance measures how the distance to Kafka limits catch-up. The trials of a round alternate
// on one backlog, each with its own slot and RELAY_AFTER_PUBLISH=keep.
func (b *bench) kafkaDistance(ctx context.Context) (err error) {
	if b.kafkaDelay == nil {
		b.logf("skipped: this section needs Apache Kafka")
		return nil
	}

	const near, far = 70 * time.Millisecond, 300 * time.Millisecond
	trials := []kafkaTrial{
		{"Kafka on loopback, 256MiB", 0, 3 * time.Second, "RELAY_MEMORY_LIMIT=256MiB"},
		{"Kafka at 70 ms, 256MiB", near, 3 * time.Second, "RELAY_MEMORY_LIMIT=256MiB"},
		{"Kafka at 300 ms, at-least-once", far, 3 * time.Second, "RELAY_DELIVERY=at-least-once"},
		{"Kafka at 300 ms, exactly-once", far, 6 * time.Second, "RELAY_DELIVERY=exactly-once"},
		{"Kafka at 70 ms, 32MiB", near, time.Second, "RELAY_MEMORY_LIMIT=32MiB"},
	}

	d, err := b.database(ctx, "kafka_distance")
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, d.close()) }()

	for i := range b.rounds * len(trials) {
		if err := d.slots(ctx, fmt.Sprint(i)); err != nil {
			return err
		}
	}

	rows := min(b.rows, maxWideRows)
	if err := execute(ctx, d.adminURL(), "ALTER TABLE outbox ALTER payload SET STORAGE EXTERNAL", "SET synchronous_commit = off",
		fmt.Sprintf(wideRowsSQL, rows), "CHECKPOINT"); err != nil {
		return err
	}

	for round := range b.rounds {
		var rates []float64
		for i, t := range trials {
			s, err := d.catchUpThroughProxy(ctx, d.slot(fmt.Sprint(round*len(trials)+i)), t, int64(rows))
			if err != nil {
				return fmt.Errorf("%s: %w", t.what, err)
			}
			rate := s.rate(s.last) * wideRowBytes / 1e6
			rates = append(rates, rate)
			b.logf("%-32s %6.1f MB/s %4.0f MiB", t.what, rate, mib(s.peak))
			b.result.record("10 kB events, "+t.what, rate, "MB/s")
			b.result.record("peak RSS, "+t.what, mib(s.peak), "MiB")
		}

		b.result.record("Kafka at 70 ms ÷ loopback, 256MiB", rates[1]/rates[0], "")
		b.result.record("data per Kafka round trip at 300 ms", rates[2]*far.Seconds(), "MB")
		b.result.record("exactly-once ÷ at-least-once at 300 ms", rates[3]/rates[2], "")
	}
	return nil
}

// catchUpThroughProxy measures the steady state: the delay starts with the first record, and the
// measurement five round trips later.
func (d *database) catchUpThroughProxy(ctx context.Context, slot string, t kafkaTrial, rows int64) (span, error) {
	ctx, cancel := context.WithTimeout(ctx, drainLimit)
	defer cancel()
	d.kafkaDelay.SetRoundTrip(0)
	p, err := d.start(ctx, launch{url: d.url(), slot: slot, after: "keep",
		env: []string{t.setting, "KAFKA_BROKERS=" + d.kafkaDelay.Addr(), "KAFKA_TRANSACTIONAL_ID=" + slot}})
	if err != nil {
		return span{}, err
	}
	defer d.deleteTopics(p.topic)
	defer p.Kill()
	if _, err := d.follow(ctx, p, 1); err != nil {
		return span{}, err
	}

	d.kafkaDelay.SetRoundTrip(t.roundTrip)
	var s span
	for next := time.Now().Add(5 * max(t.roundTrip, sampleInterval)); s.last.rows < rows && s.last.at.Sub(s.first.at) < t.length; {
		if err := errors.Join(sleepUntil(ctx, next), p.checkRunning()); err != nil {
			return s, err
		}

		s.last.rows, err = d.recordCount(ctx, p.topic)
		if err != nil {
			return s, err
		}
		s.last.at = time.Now()
		if s.first.at.IsZero() {
			s.first = s.last
		}
		next = s.last.at.Add(sampleInterval / 2)
	}

	s.peak, err = child.Peak(p.Pid())
	if err != nil {
		return s, err
	}
	d.kafkaDelay.SetRoundTrip(0)
	return s, p.stop() // an open transaction would block the next reader of the checkpoint topic
}
