package main

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"sync/atomic"
	"time"

	"walrelay/internal/app/localdev/child"

	"github.com/jackc/pgx/v5"
	"github.com/twmb/franz-go/pkg/kgo"
	"golang.org/x/sync/errgroup"
)

const (
	loadWriters    = 4   // writers use disjoint keys, so each key has a known order
	loadRate       = 200 // transactions per second, all writers together
	transitionRate = 50  // transactions per second during a failover or mode change
	loadRows       = 10  // per transaction
	loadKeys       = 100 // per writer
	catchUp        = 2 * time.Minute
)

// outage holds the effects of a broker outage.
type outage struct {
	Downtime   float64 `json:"seconds_away"`
	Committed  int     `json:"committed"`
	Lost       int     `json:"lost"`
	Reordered  int     `json:"out_of_order"` // ignoring duplicates
	Duplicates int     `json:"repeated"`
	Peak       int64   `json:"peak_rss_bytes"`
	Lag        float64 `json:"seconds_to_catch_up"` // from broker restart to the end of the backlog, under load
}

func (o outage) table() table {
	return table{
		title: "Broker outage under load",
		note:  fmt.Sprintf("Killed for %.0f s while %d rows/s were committed, then started again.", o.Downtime, loadRate*loadRows),
		head:  []string{"committed", "lost", "out of order", "duplicates", "peak RSS MiB", "caught up after s"},
		rows: [][]string{{strconv.Itoa(o.Committed), strconv.Itoa(o.Lost), strconv.Itoa(o.Reordered), strconv.Itoa(o.Duplicates),
			fmt.Sprintf("%.0f", mib(o.Peak)), fmt.Sprintf("%.1f", o.Lag)}},
	}
}

func (b *bench) outage(ctx context.Context) error {
	d, err := b.database(ctx, "outage")
	if err != nil {
		return err
	}
	o, err := d.outageTrial(ctx)
	if err := errors.Join(err, d.close()); err != nil {
		return err
	}
	b.result.Outage = o
	b.result.record(fmt.Sprintf("peak RSS, %.0f s broker outage under load", o.Downtime), mib(o.Peak), "MiB")
	b.result.recordViolations("lost, broker outage", o.Lost)
	b.result.recordViolations("out of order, broker outage", o.Reordered)
	return nil
}

func (d *database) outageTrial(ctx context.Context) (o outage, err error) {
	if err := d.slots(ctx, "mark"); err != nil {
		return o, err
	}
	p, err := d.start(ctx, launch{url: d.url(), slot: d.slot("mark"), after: "mark"})
	if err != nil {
		return o, err
	}
	defer p.Kill()
	l := d.startLoad(ctx, loadRate, 0)
	err = d.breakBroker(ctx, p, &o)
	o.Committed, err = l.stop(err)
	if err != nil {
		return o, err
	}
	limited, cancel := context.WithTimeout(ctx, catchUp)
	defer cancel()
	if _, err := d.awaitSettled(limited, p); err != nil {
		return o, err
	}
	o.Peak, err = child.Peak(p.Pid())
	if err != nil {
		return o, errors.Join(err, p.checkRunning())
	}
	if err := p.stop(); err != nil {
		return o, err
	}
	c, err := d.check(limited, p.topic)
	o.Lost, o.Reordered, o.Duplicates = o.Committed-c.distinct, c.reordered, c.duplicates
	d.logf("%d committed, %d lost, %d out of order, %d duplicates, peak %.0f MiB, caught up after %.1f s",
		o.Committed, o.Lost, o.Reordered, o.Duplicates, mib(o.Peak), o.Lag)
	return o, err
}

// breakBroker kills the broker, restarts it after --for, and waits until the relay has caught up.
func (d *database) breakBroker(ctx context.Context, p *process, o *outage) error {
	limited, cancel := context.WithTimeout(ctx, catchUp)
	defer cancel()
	if _, err := d.follow(limited, p, loadRate*loadRows*3); err != nil {
		return err
	}
	d.logf("killing the broker for %v", d.duration)
	if err := d.broker.Kill(); err != nil {
		return err
	}
	began := time.Now()
	select {
	case <-time.After(d.duration):
	case <-p.Done():
		return p.checkRunning()
	case <-ctx.Done():
		return ctx.Err()
	}
	if err := d.broker.Start(ctx); err != nil {
		return err
	}
	back := time.Now()
	o.Downtime = back.Sub(began).Seconds()
	d.logf("the broker is back after %.1f s", o.Downtime)
	limited, cancel = context.WithTimeout(ctx, catchUp)
	defer cancel()
	caughtUp, err := d.awaitSettled(limited, p)
	o.Lag = caughtUp.Sub(back).Seconds()
	return err
}

// awaitSettled waits until the newest existing row is marked as published.
func (d *database) awaitSettled(ctx context.Context, p *process) (time.Time, error) {
	id, err := d.lastRow(ctx)
	if err != nil {
		return time.Time{}, err
	}
	at, err := d.settled(ctx, id, "mark")
	if err != nil {
		return at, fmt.Errorf("%w\n%s", errors.Join(err, p.checkRunning()), p.tail())
	}
	return at, nil
}

// workload is a set of background writers.
type workload struct {
	end       context.CancelFunc
	group     errgroup.Group
	committed atomic.Int64
}

// startLoad commits rate transactions per second. If hold is not zero, an additional writer keeps
// each of its transactions open for that long.
func (d *database) startLoad(ctx context.Context, rate int, hold time.Duration) *workload {
	l := &workload{}
	ctx, l.end = context.WithCancel(ctx)
	for w := range loadWriters {
		l.group.Go(func() error { return d.load(ctx, w, time.Second*loadWriters/time.Duration(rate), 0, &l.committed) })
	}
	if hold > 0 {
		l.group.Go(func() error { return d.load(ctx, loadWriters, time.Millisecond, hold, &l.committed) })
	}
	return l
}

// stop stops the writers and returns the number of committed rows, and err joined with their
// errors.
func (l *workload) stop(err error) (int, error) {
	l.end()
	err = errors.Join(err, l.group.Wait())
	return int(l.committed.Load()), err
}

// load commits at a steady pace until ctx is done. Rows are numbered per writer so that a consumer
// can detect loss and reordering.
func (d *database) load(ctx context.Context, writer int, pace, hold time.Duration, committed *atomic.Int64) error {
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
		if err == nil && hold > 0 {
			_ = sleepUntil(ctx, time.Now().Add(hold)) // commit early if the load is stopped
		}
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
	arrivals                        []arrival // sorted by time
}

// arrival is a record's timestamp and whether the record is a duplicate.
type arrival struct {
	at        time.Time
	duplicate bool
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
			f.arrivals = append(f.arrivals, arrival{r.Timestamp, seen[key][n]})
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
	slices.SortFunc(f.arrivals, func(a, b arrival) int { return a.at.Compare(b.at) })
	return f, nil
}
