package main

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/twmb/franz-go/pkg/kgo"
	"golang.org/x/sync/errgroup"
)

const (
	loadWriters = 4   // writers use disjoint keys, so each key has a known order
	loadRows    = 10  // per transaction
	loadKeys    = 100 // per writer
)

// workload is a set of background writers.
type workload struct {
	end       context.CancelFunc
	group     errgroup.Group
	committed atomic.Int64
}

// startLoad commits rate transactions per second.
func (d *database) startLoad(ctx context.Context, rate int) *workload {
	l := &workload{}
	ctx, l.end = context.WithCancel(ctx)
	for w := range loadWriters {
		l.group.Go(func() error { return d.load(ctx, w, time.Second*loadWriters/time.Duration(rate), &l.committed) })
	}
	return l
}

// stop stops the writers and returns the number of committed rows, and err joined with their
// errors.
func (w *workload) stop(err error) (int, error) {
	w.end()
	err = errors.Join(err, w.group.Wait())
	return int(w.committed.Load()), err
}

// load commits at a steady pace until ctx is done. Rows are numbered per writer so that a consumer
// can detect loss and reordering.
func (d *database) load(ctx context.Context, writer int, pace time.Duration, committed *atomic.Int64) error {
	conn, err := pgx.Connect(ctx, d.adminURL())
	if err != nil {
		return fmt.Errorf("connect a writer: %w", err)
	}
	defer conn.Close(context.WithoutCancel(ctx))

	tick := time.NewTicker(pace)
	defer tick.Stop()
	for n := 0; ; n += loadRows {
		select {
		case <-ctx.Done():
			return nil
		case <-tick.C:
		}

		// Canceling a transaction would leave its outcome unknown.
		txCtx := context.WithoutCancel(ctx)
		tx, err := conn.Begin(txCtx)
		if err != nil {
			return fmt.Errorf("write under load: %w", err)
		}

		_, err = tx.Exec(txCtx, `INSERT INTO outbox (aggregate_type, aggregate_id, event_type, payload)
			SELECT 'order', $1::int || '-' || i % $4::int, 'OrderCreated', jsonb_build_object('writer', $1::int, 'number', i, 'note', repeat('x', 240))
			FROM generate_series($2::int, $3::int) i ORDER BY i`, writer, n, n+loadRows-1, loadKeys)
		if err == nil {
			err = tx.Commit(txCtx)
		}
		if err != nil {
			return fmt.Errorf("write under load: %w", err)
		}
		committed.Add(loadRows)
	}
}

// topicStats summarizes the records of a topic.
type topicStats struct {
	distinct, reordered, duplicates int
}

// check reads the whole topic. Row i of a writer has key i mod loadKeys, so the rows of a key are
// i, i+loadKeys, i+2·loadKeys and so on.
func (b *bench) check(ctx context.Context, topic string) (f topicStats, err error) {
	client, err := kgo.NewClient(kgo.SeedBrokers(b.broker.Addr()), kgo.ConsumeTopics(topic), kgo.ConsumeResetOffset(kgo.NewOffset().AtStart()))
	if err != nil {
		return f, fmt.Errorf("create a consumer: %w", err)
	}
	defer client.Close()

	end, err := b.recordCount(ctx, topic)
	if err != nil {
		return f, err
	}

	seen := map[string]map[int]bool{}
	last := map[string]int{}
	for read := int64(0); read < end; {
		fetches := client.PollFetches(ctx)
		if err := ctx.Err(); err != nil {
			return f, fmt.Errorf("read %d of %d records: %w", read, end, err)
		}

		for r := range fetches.RecordsAll() {
			read++
			key := string(r.Key)
			n, err := numberOf(r.Value)
			if err != nil {
				return f, err
			}

			switch {
			case seen[key] == nil:
				seen[key] = map[int]bool{}
			case seen[key][n]:
				f.duplicates++
				continue
			case n < last[key]:
				f.reordered++
			}

			seen[key][n] = true
			last[key] = max(last[key], n)
			f.distinct++
		}
	}
	return f, nil
}
