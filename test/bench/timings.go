package main

import (
	"context"
	"fmt"
	"sync/atomic"
	"time"

	"github.com/HdrHistogram/hdrhistogram-go"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
	"golang.org/x/sync/errgroup"
)

// timings holds the send and receive times of numbered events in nanoseconds since began, or 0 if
// not yet known. A record can arrive before the writer's COMMIT has returned.
type timings struct {
	began      time.Time
	sent, seen []atomic.Int64
	missing    atomic.Int64
	ended      atomic.Bool // the writers begin no further event
}

func newTimings(began time.Time, n int) *timings {
	f := &timings{began: began, sent: make([]atomic.Int64, n), seen: make([]atomic.Int64, n)}
	f.missing.Store(int64(n))
	return f
}

func (t *timings) markSent(i int) { t.sent[i].Store(int64(time.Since(t.began))) }

func (t *timings) markReceived(i int, at time.Time) {
	if t.seen[i].CompareAndSwap(0, int64(at.Sub(t.began))) {
		t.missing.Add(-1)
	}
}

// part returns n of the events, numbered from 0. It shares their times with t, but not the count of missing events.
func (t *timings) part(from, n int) *timings {
	return &timings{began: t.began, sent: t.sent[from : from+n], seen: t.seen[from : from+n]}
}

// committed returns the number of events before the first one that has not been sent.
func (t *timings) committed() (n int) {
	for n < len(t.sent) && t.sent[n].Load() != 0 {
		n++
	}
	return n
}

// unseen counts the events that have not arrived.
func (t *timings) unseen() (n int) {
	for i := range t.seen {
		if t.seen[i].Load() == 0 {
			n++
		}
	}
	return n
}

// summary returns the latency percentiles of the events numbered from and higher. A record that
// arrived before its COMMIT returned counts as 1 µs.
func (t *timings) summary(from int) percentiles {
	h := hdrhistogram.New(1, int64(5*time.Minute/time.Microsecond), 3)
	for i := from; i < len(t.sent); i++ {
		us := (t.seen[i].Load() - t.sent[i].Load()) / 1000
		_ = h.RecordValue(max(us, 1)) // cannot fail: arriveWait keeps values in range
	}

	ms := func(us int64) float64 { return float64(us) / 1000 }
	return percentiles{
		P50:  ms(h.ValueAtPercentile(50)),
		P99:  ms(h.ValueAtPercentile(99)),
		P999: ms(h.ValueAtPercentile(99.9)),
		Max:  ms(h.Max()),
		N:    h.TotalCount(),
	}
}

type percentiles struct {
	P50  float64 `json:"p50"`
	P99  float64 `json:"p99"`
	P999 float64 `json:"p99_9"`
	Max  float64 `json:"max"`
	N    int64   `json:"n"`
}

// observe calls run while a consumer records the arrival of the events on topic.
func (b *bench) observe(ctx context.Context, topic string, events *timings, run func(context.Context) error) error {
	ends, err := b.admin.ListEndOffsets(ctx, topic)
	if err != nil {
		return fmt.Errorf("list end offsets: %w", err)
	}

	ctx, stop := context.WithCancel(ctx)
	defer stop()
	group, ctx := errgroup.WithContext(ctx)
	group.Go(func() error { return consume(ctx, b.broker.Addr(), ends, map[string]*timings{topic: events}) })
	group.Go(func() error {
		defer stop()
		return run(ctx)
	})
	return group.Wait()
}

// consume records the arrival time of each record after the given offsets until ctx is done.
func consume(ctx context.Context, addr string, from kadm.ListedOffsets, topics map[string]*timings) error {
	client, err := kgo.NewClient(kgo.SeedBrokers(addr), kgo.FetchIsolationLevel(kgo.ReadCommitted()), kgo.ConsumePartitions(from.KOffsets()))
	if err != nil {
		return fmt.Errorf("create a consumer: %w", err)
	}
	defer client.Close()

	for ctx.Err() == nil {
		fetches := client.PollFetches(ctx)
		at := time.Now()
		for r := range fetches.RecordsAll() {
			i, err := numberOf(r.Value)
			if err != nil {
				return err
			}
			topics[r.Topic].markReceived(i, at)
		}
	}
	return nil
}

func sleepUntil(ctx context.Context, at time.Time) error {
	d := time.Until(at)
	if d <= 0 {
		return ctx.Err()
	}

	timer := time.NewTimer(d)
	defer timer.Stop()
	select {
	case <-ctx.Done():
		return ctx.Err()
	case <-timer.C:
		return nil
	}
}
