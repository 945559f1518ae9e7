package main

import (
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
	"golang.org/x/sync/errgroup"
)

// Events per second during a drill.
const (
	healthyRate = 200
	laterRate   = 10 // to the topic of the incident
)

// drillEvent is the part of a payload that a drill reads.
type drillEvent struct {
	Number  int       `json:"order_id"`
	Written time.Time `json:"written"`
}

// steadyWriter commits numbered events at a fixed rate.
type steadyWriter struct {
	last    atomic.Int64 // the number of the last committed event
	stopped atomic.Bool
	group   errgroup.Group
}

func (d *drill) startWriter(ctx context.Context, rate, first int, by overrides) *steadyWriter {
	by.padding = " || jsonb_build_object('written', clock_timestamp())"
	sql := insert("$1::int", "$1::int", by)
	w := new(steadyWriter)
	w.group.Go(func() error {
		conn, err := pgx.Connect(ctx, d.adminURL())
		if err != nil {
			return err
		}
		defer conn.Close(ctx)

		tick := time.NewTicker(time.Second / time.Duration(rate))
		defer tick.Stop()
		for n := first; !w.stopped.Load(); n++ {
			if _, err := conn.Exec(ctx, sql, n); err != nil {
				return fmt.Errorf("write an event: %w", err)
			}
			w.last.Store(int64(n))
			<-tick.C
		}
		return nil
	})
	return w
}

func (w *steadyWriter) stop() error {
	w.stopped.Store(true)
	return w.group.Wait()
}

// healthyTopic writes and consumes the events that an incident should not affect.
type healthyTopic struct {
	name     string
	writer   *steadyWriter
	consumer *kgo.Client
	group    sync.WaitGroup

	mu struct {
		sync.Mutex
		latency map[int]time.Duration // of each event's first record
	}
}

func (d *drill) startHealthyTopic(ctx context.Context) (_ *healthyTopic, err error) {
	h := &healthyTopic{name: d.launch.service() + ".other"}
	h.mu.latency = make(map[int]time.Duration)
	if err := d.topic(ctx, h.name); err != nil {
		return nil, err
	}

	h.consumer, err = d.consumerOf(h.name)
	if err != nil {
		return nil, err
	}

	h.group.Go(func() {
		for fetches := h.consumer.PollFetches(ctx); ctx.Err() == nil && !fetches.IsClientClosed(); fetches = h.consumer.PollFetches(ctx) {
			fetches.EachRecord(h.observe)
		}
	})
	h.writer = d.startWriter(ctx, healthyRate, 1, overrides{topic: "'" + h.name + "'"})
	return h, nil
}

func (d *drill) consumerOf(topic string) (*kgo.Client, error) {
	return kgo.NewClient(kgo.SeedBrokers(d.broker.Addr()), kgo.ConsumeTopics(topic), kgo.FetchIsolationLevel(kgo.ReadCommitted()), kgo.KeepControlRecords())
}

func (h *healthyTopic) observe(r *kgo.Record) {
	var e drillEvent
	if json.Unmarshal(r.Value, &e) != nil {
		return // a transaction marker; verify reports anything else
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	if _, seen := h.mu.latency[e.Number]; !seen {
		h.mu.latency[e.Number] = time.Since(e.Written)
	}
}

func (h *healthyTopic) close() {
	_ = h.writer.stop() // a drill that has not failed has checked the result
	h.consumer.Close()
	h.group.Wait()
}

// awaitHealthy waits for the healthy events from first up to the next one that is written, and returns their sorted latencies.
func (d *drill) awaitHealthy(ctx context.Context, first int) (all []time.Duration, err error) {
	h := d.healthy
	last := int(h.writer.last.Load()) + 1
	err = d.relay.await(ctx, "the events of the other topic", drillLimit, func() (bool, error) {
		h.mu.Lock()
		defer h.mu.Unlock()
		for n := first + len(all); n <= last; n++ {
			latency, arrived := h.mu.latency[n]
			if !arrived {
				return false, nil
			}
			all = append(all, latency)
		}
		return true, nil
	})
	slices.Sort(all)
	return all, err
}

// catchUp waits until the backlog of the previous step is gone. Each wait leaves a smaller one: the events that were written
// meanwhile. The number of rounds is fixed, so that a relay that remains slow is measured as slow.
func (d *drill) catchUp(ctx context.Context) error {
	const rounds = 5
	for range rounds {
		if _, err := d.awaitHealthy(ctx, 1); err != nil {
			return err
		}
	}
	return nil
}

// during returns the sorted latencies of the healthy events that are written during an action, and for some time after it.
func (d *drill) during(ctx context.Context, action func(context.Context) error, tail time.Duration) ([]time.Duration, error) {
	if err := d.catchUp(ctx); err != nil {
		return nil, err
	}

	first := int(d.healthy.writer.last.Load()) + 1
	if err := action(ctx); err != nil {
		return nil, err
	}
	if err := sleepUntil(ctx, time.Now().Add(tail)); err != nil {
		return nil, err
	}
	return d.awaitHealthy(ctx, first)
}

func (d *drill) measureLatency(ctx context.Context, when string) error {
	all, err := d.during(ctx, context.Context.Err, d.duration)
	if err != nil {
		return err
	}
	d.report("p99 of the other topic "+when, all[len(all)*99/100].Seconds()*1000, "ms")
	return nil
}

func (d *drill) measureWait(ctx context.Context, what string, action func(context.Context) error) error {
	all, err := d.during(ctx, action, 2*time.Second) // a recovery ends with a new session
	if err != nil {
		return err
	}
	d.report("longest wait of the other topic at the "+what, slices.Max(all).Seconds(), "s")
	return nil
}

// verify checks that a topic has exactly the events from first to last, and those of each key in order.
func (d *drill) verify(ctx context.Context, what, topic string, first, last int) error {
	ends, err := d.admin.ListEndOffsets(ctx, topic)
	if err != nil {
		return err
	}

	unread := ends[topic]
	maps.DeleteFunc(unread, func(_ int32, end kadm.ListedOffset) bool { return end.Offset == 0 })
	consumer, err := d.consumerOf(topic)
	if err != nil {
		return err
	}
	defer consumer.Close()

	seen := make([]bool, last+1)
	newest := make(map[string]int)
	duplicates := 0
	for len(unread) > 0 {
		fetches := consumer.PollFetches(ctx)
		if err := fetches.Err0(); err != nil {
			return fmt.Errorf("read %s: %w", what, err)
		}

		for r := range fetches.RecordsAll() {
			if r.Offset+1 >= unread[r.Partition].Offset {
				delete(unread, r.Partition)
			}

			var e drillEvent
			switch err := json.Unmarshal(r.Value, &e); {
			case r.Attrs.IsControl():
			case err != nil, e.Number < first, e.Number > last:
				return fmt.Errorf("%s has the unexpected record %s", what, r.Value)
			case seen[e.Number]:
				duplicates++
			case e.Number < newest[string(r.Key)]:
				return fmt.Errorf("event %d of %s follows a later event of its key", e.Number, what)
			default:
				seen[e.Number] = true
				newest[string(r.Key)] = e.Number
			}
		}
	}

	if missing := slices.Index(seen[first:], false); missing >= 0 {
		return fmt.Errorf("%s lacks event %d", what, first+missing)
	}
	d.report("duplicates on "+what, float64(duplicates), "")
	if duplicates > 0 && strings.Contains(d.drillEnv, exactlyOnce) {
		return fmt.Errorf("%s has duplicates despite exactly-once", what)
	}
	return nil
}
