package main

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
)

const (
	releaseRows = 50_000
	probePause  = 20 * time.Millisecond
	probeTail   = time.Second // covers the session restart that ends a release
)

// backlogKind is why the rows of a measurement are in the dead-letter table.
type backlogKind string

const (
	pausedRows backlogKind = "paused"
	poisonRows backlogKind = "poison"
)

// backlogAge is whether PostgreSQL reads the backlog's WAL again when the relay reconnects.
type backlogAge string

const (
	newBacklog backlogAge = "new" // released directly after it was written
	oldBacklog backlogAge = "old" // the slot's restart_lsn has passed it
)

func (b *bench) resume(ctx context.Context) error { return b.release(ctx, pausedRows) }
func (b *bench) retry(ctx context.Context) error  { return b.release(ctx, poisonRows) }

// release measures the highest latency of another topic while dead letters are published.
func (b *bench) release(ctx context.Context, kind backlogKind) error {
	for round := range b.rounds {
		for _, age := range []backlogAge{newBacklog, oldBacklog} {
			d, err := b.database(ctx, fmt.Sprintf("release_%s_%s_%d", kind, age, round))
			if err != nil {
				return err
			}
			if err := errors.Join(d.releaseOnce(ctx, kind, age), d.close()); err != nil {
				return err
			}
		}
	}
	return nil
}

func (d *database) releaseOnce(ctx context.Context, kind backlogKind, age backlogAge) error {
	ctx, cancel := context.WithTimeout(ctx, drainLimit)
	defer cancel()
	if err := d.slots(ctx, "relay"); err != nil {
		return err
	}
	l := launch{url: d.url(), slot: d.slot("relay"), after: "mark", mode: "wal", env: strings.Fields(d.releaseEnv)}
	r, err := d.start(ctx, l)
	if err != nil {
		return err
	}
	defer r.Kill()
	other := l.service() + ".other"
	if err := d.topic(ctx, other); err != nil {
		return err
	}
	consumer, err := kgo.NewClient(kgo.SeedBrokers(d.broker.Addr()), kgo.ConsumeTopics(other), kgo.FetchIsolationLevel(kgo.ReadCommitted()))
	if err != nil {
		return fmt.Errorf("create a consumer: %w", err)
	}
	defer consumer.Close()
	if _, err := d.probe(ctx, consumer, other); err != nil {
		return errors.Join(err, r.checkRunning())
	}
	args, err := d.fillDeadLetters(ctx, kind, r.topic)
	if err == nil && age == oldBacklog {
		err = d.advanceRestartLSN(ctx, consumer, other)
	}
	if err != nil {
		return errors.Join(err, r.checkRunning())
	}
	var took, worst time.Duration
	done := make(chan error, 1)
	go func() {
		began := time.Now()
		err := d.command(ctx, append(args, "--wait", drainLimit.String())...)
		took = time.Since(began)
		done <- errors.Join(err, sleepUntil(ctx, time.Now().Add(probeTail)))
	}()
	for len(done) == 0 && err == nil {
		var latency time.Duration
		latency, err = d.probe(ctx, consumer, other)
		worst = max(worst, latency)
		time.Sleep(probePause)
	}
	if err := errors.Join(err, <-done, r.stop()); err != nil {
		return err
	}
	if n, err := d.recordCount(ctx, r.topic); err != nil || n < releaseRows { // transaction markers count too
		return errors.Join(err, fmt.Errorf("topic %s has %d records, want %d", r.topic, n, releaseRows))
	}
	what := fmt.Sprintf("release of %d %s %s rows", releaseRows, age, kind)
	d.logf("%s: %.1f s, other topic delayed by up to %.2f s", what, took.Seconds(), worst.Seconds())
	d.result.record(what+", highest latency of another topic", worst.Seconds(), "s")
	d.result.record(what+", until the command returns", took.Seconds(), "s")
	return nil
}

// fillDeadLetters has the relay dead-letter a backlog, and returns the command that releases it.
func (d *database) fillDeadLetters(ctx context.Context, kind backlogKind, topic string) ([]string, error) {
	by, args := overrides{topic: "'" + noTopic + "'"}, []string{"dead-letter", "retry"}
	if kind == pausedRows {
		by, args = overrides{}, []string{"resume", "--topic", topic}
		if err := d.command(ctx, "pause", "--topic", topic); err != nil {
			return nil, err
		}
	}
	if err := d.fill(ctx, releaseRows, perTransaction, by); err != nil {
		return nil, err
	}
	id, err := d.lastRow(ctx)
	if err == nil {
		_, err = d.settled(ctx, id, "mark")
	}
	if err == nil {
		_, err = d.conn.Exec(ctx, "UPDATE outbox_dead_letter SET topic = NULL WHERE topic IS NOT NULL")
	}
	return args, err
}

// advanceRestartLSN moves the slot's restart_lsn past the current WAL. That takes a record of the
// running transactions, which PostgreSQL writes every 15 s and at each checkpoint.
func (d *database) advanceRestartLSN(ctx context.Context, consumer *kgo.Client, topic string) error {
	var end string
	err := d.conn.QueryRow(ctx, "SELECT pg_current_wal_lsn()::text").Scan(&end)
	for passed := false; err == nil && !passed; time.Sleep(probePause) {
		if _, err := d.conn.Exec(ctx, "CHECKPOINT"); err != nil {
			return err
		}
		if _, err := d.probe(ctx, consumer, topic); err != nil { // makes the relay confirm promptly
			return err
		}
		err = d.conn.QueryRow(ctx, "SELECT restart_lsn >= $2::text::pg_lsn FROM pg_replication_slots WHERE slot_name = $1", d.slot("relay"), end).Scan(&passed)
	}
	return err
}

// probe commits an event and returns the time until the consumer receives it.
func (d *database) probe(ctx context.Context, consumer *kgo.Client, topic string) (time.Duration, error) {
	if _, err := d.conn.Exec(ctx, insert("0", "0", overrides{topic: "'" + topic + "'"})); err != nil {
		return 0, fmt.Errorf("insert a probe: %w", err)
	}
	for began := time.Now(); ; {
		switch fetches := consumer.PollFetches(ctx); {
		case fetches.Err0() != nil:
			return 0, fmt.Errorf("read topic %s: %w", topic, fetches.Err0())
		case fetches.NumRecords() > 1:
			return 0, fmt.Errorf("topic %s has a duplicate", topic)
		case fetches.NumRecords() == 1:
			return time.Since(began), nil
		}
	}
}
