package main

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/twmb/franz-go/pkg/kgo"

	"walrelay/inbox"
	"walrelay/migrations"
	"walrelay/outbox"
	"walrelay/test/harness"
)

const (
	inboxTopic       = "bench.inbox"
	inboxRole        = "bench_consumer"
	inboxConnections = 4 // pgxpool's default for up to four cores
	inboxBatchSize   = 100
)

// The forms of inbox.Consumer.
const (
	perEvent     = "a transaction per event"
	shared       = "Handle with BatchSize"
	batchHandler = "HandleBatch"
)

// inbox measures how fast each form of the Go consumer handles the same backlog, with one inserted row per event.
func (b *bench) inbox(ctx context.Context) error {
	if err := b.fillInboxTopic(ctx); err != nil {
		return err
	}
	defer b.deleteTopics(inboxTopic)

	order := []string{perEvent, shared, batchHandler}
	for round := range b.rounds {
		rates := map[string]float64{}
		for i, form := range order {
			d, err := b.database(ctx, fmt.Sprintf("inbox_%d_%d", round, i))
			if err != nil {
				return err
			}

			rates[form], err = d.consumeBacklog(ctx, form)
			if err := errors.Join(err, d.close()); err != nil {
				return fmt.Errorf("%s: %w", form, err)
			}
			b.logf("%s: %.0f events/s", form, rates[form])
			b.result.record("inbox, "+form, rates[form], "events/s")
		}

		for _, form := range []string{shared, batchHandler} {
			b.result.record("inbox, "+form+" ÷ "+perEvent, rates[form]/rates[perEvent], "")
		}
		slices.Reverse(order)
	}
	return nil
}

// fillInboxTopic produces events with 1,000 keys, random UUIDs and payloads of 300 bytes. Every tenth is produced twice.
func (b *bench) fillInboxTopic(ctx context.Context) error {
	if err := b.topic(ctx, inboxTopic); err != nil {
		return err
	}

	var records []*kgo.Record
	for n := range b.inboxEvents {
		id := make([]byte, 16)
		rand.Read(id)
		r := kgo.Record{
			Topic: inboxTopic,
			Key:   fmt.Append(nil, n%1000),
			Value: fmt.Appendf(nil, "%-300d", n),
			Headers: []kgo.RecordHeader{
				{Key: "event_id", Value: fmt.Appendf(nil, "%x-%x-%x-%x-%x", id[:4], id[4:6], id[6:8], id[8:10], id[10:])},
				{Key: "event_type", Value: []byte("Created")},
			},
		}

		records = append(records, new(r))
		if n%10 == 0 {
			records = append(records, new(r))
		}
	}
	return b.client.ProduceSync(ctx, records...).FirstErr()
}

// inboxPool installs the inbox, and returns open connections of a role that has only the privileges it needs.
func (d *database) inboxPool(ctx context.Context) (*pgxpool.Pool, error) {
	functions, err := migrations.Inbox(outbox.Table{Schema: "public", Name: "inbox"})
	if err != nil {
		return nil, err
	}

	role := inboxRole + "_" + d.name
	statements := []string{
		functions,
		"CREATE TABLE handled (nr bigint GENERATED ALWAYS AS IDENTITY, key text, n int)",
		"CREATE ROLE " + role + " LOGIN",
		"GRANT INSERT ON handled TO " + role,
		"GRANT EXECUTE ON FUNCTION inbox_claim(text, text, text, text), inbox_set_aside, inbox_next, inbox_positions TO " + role,
	}
	if d.socket == secure {
		statements = append(statements, harness.RequirePasswordSQL(role))
	}
	if err := execute(ctx, d.adminURL(), statements...); err != nil {
		return nil, err
	}

	pool, err := pgxpool.New(ctx, fmt.Sprintf("%s&pool_max_conns=%d&pool_min_conns=%[2]d", d.urlOf(role), inboxConnections))
	if err != nil {
		return nil, err
	}
	if err := pool.Ping(ctx); err != nil {
		pool.Close()
		return nil, err
	}
	return pool, nil
}

// inboxTrial has the handlers of one measurement.
type inboxTrial struct {
	began     func() time.Time // of its first call
	remaining atomic.Int64
	finish    func() // called once no event remains
}

// number returns the number of an event, which its payload has before the padding.
func (t *inboxTrial) number(e inbox.Event) string {
	t.began()
	if t.remaining.Add(-1) == 0 {
		t.finish()
	}
	return string(e.Payload[:10])
}

func (t *inboxTrial) handle(ctx context.Context, tx pgx.Tx, e inbox.Event) error {
	_, err := tx.Exec(ctx, "INSERT INTO handled (key, n) VALUES ($1, $2::text::int)", string(e.Key), t.number(e))
	return err
}

func (t *inboxTrial) handleBatch(ctx context.Context, tx pgx.Tx, events []inbox.Event) error {
	var keys, numbers []string
	for _, e := range events {
		keys = append(keys, string(e.Key))
		numbers = append(numbers, t.number(e))
	}

	_, err := tx.Exec(ctx, "INSERT INTO handled (key, n) SELECT key, n::int FROM unnest($1::text[], $2::text[]) e (key, n)", keys, numbers)
	return err
}

// consumeBacklog returns the events per second from the first call of the handler until the last commit.
func (d *database) consumeBacklog(ctx context.Context, form string) (float64, error) {
	pool, err := d.inboxPool(ctx)
	if err != nil {
		return 0, err
	}
	defer pool.Close()

	in, err := inbox.New(pool, inbox.Config{Consumer: d.name})
	if err != nil {
		return 0, err
	}

	finished := make(chan struct{})
	t := &inboxTrial{began: sync.OnceValue(time.Now), finish: func() { close(finished) }}
	t.remaining.Store(int64(d.inboxEvents))

	c := inbox.Consumer[pgx.Tx]{Inbox: in, Handle: t.handle}
	switch form {
	case shared:
		c.BatchSize = inboxBatchSize
	case batchHandler:
		c = inbox.Consumer[pgx.Tx]{Inbox: in, HandleBatch: t.handleBatch, BatchSize: inboxBatchSize}
	}

	opts := []kgo.Opt{kgo.SeedBrokers(d.target.addr), kgo.ConsumeTopics(inboxTopic)}
	if d.target.tls != nil {
		opts = append(opts, kgo.DialTLSConfig(d.target.tls))
	}

	running, stop := context.WithTimeout(ctx, 10*time.Minute)
	var consumer sync.WaitGroup
	defer consumer.Wait()
	defer stop()
	exited := make(chan error, 1)
	consumer.Go(func() { exited <- c.Run(running, opts...) })

	select {
	case err := <-exited:
		return 0, fmt.Errorf("the consumer exited early: %w", errors.Join(err, running.Err()))
	case <-finished:
	}

	for committed := 0; committed < d.inboxEvents; {
		if err := d.conn.QueryRow(running, "SELECT count(*) FROM handled").Scan(&committed); err != nil {
			return 0, err
		}
	}
	rate := float64(d.inboxEvents) / time.Since(t.began()).Seconds()

	var misplaced int
	err = d.conn.QueryRow(ctx, `SELECT count(*) FROM (SELECT n - lag(n, 1, key::int - 1000) OVER (PARTITION BY key ORDER BY nr) AS step FROM handled) steps
		WHERE step <> 1000`).Scan(&misplaced)
	if err != nil {
		return 0, err
	}
	d.result.recordViolations("inbox, events lost, repeated or out of order", misplaced)
	return rate, nil
}
