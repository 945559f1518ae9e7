package main

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"net/http"
	"os"
	"regexp"
	"strconv"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"walrelay/internal/app/localdev/child"
)

const (
	exactlyOnce = "exactly-once"

	checkpointRecords = 2_000_000 // records left in the checkpoint topic by a million transactions
	checkpointTopic   = "walrelay.checkpoints"
	acknowledged      = "walrelay_sink_records_acknowledged_total"
	metricInterval    = 10 * time.Millisecond // between reads of the metric
)

// exactlyOnce measures RELAY_DELIVERY=exactly-once: catch-up compared with at-least-once, latency
// to a read_committed consumer, and startup with a large checkpoint topic.
func (b *bench) exactlyOnce(ctx context.Context) error {
	d, err := b.database(ctx, "exactly")
	if err != nil {
		return err
	}
	return errors.Join(d.deliveries(ctx), d.close())
}

func (d *database) deliveries(ctx context.Context) error {
	if err := d.deliveryDrains(ctx); err != nil { // first, to warm up the broker's transaction code
		return err
	}
	if _, err := d.conn.Exec(ctx, "TRUNCATE outbox"); err != nil { // or the next relay would publish the leftover pending rows
		return fmt.Errorf("empty the table: %w", err)
	}
	if err := d.slots(ctx, "late"); err != nil {
		return err
	}
	l, err := d.measure(ctx, launch{url: d.url(), slot: d.slot("late"), after: "mark", env: []string{"RELAY_DELIVERY=" + exactlyOnce}}, slowRate)
	if err != nil {
		return err
	}
	l.What = exactlyOnce
	d.recordLatency(l)
	return d.measureStartup(ctx)
}

// deliveryDrains drains one backlog with each delivery guarantee in alternation.
func (d *database) deliveryDrains(ctx context.Context) error {
	var slots []string
	deliveries := []string{"at-least-once", exactlyOnce}
	for i := range d.rounds {
		for j := range deliveries {
			slots = append(slots, fmt.Sprintf("drain_%d_%d", i, j))
		}
	}
	if err := d.slots(ctx, slots...); err != nil {
		return err
	}
	if err := d.fill(ctx, d.rows, perTransaction, overrides{}); err != nil {
		return err
	}
	var all []drainResult
	for i := range d.rounds {
		for j, delivery := range deliveries {
			f, err := d.drainWithDelivery(ctx, d.slot(fmt.Sprintf("drain_%d_%d", i, j)), delivery)
			if err != nil {
				return err
			}
			d.logDrain(f)
			all = append(all, f)
		}
	}
	d.result.Deliveries = all
	rate := func(f drainResult) float64 { return f.Rate }
	d.result.record("exactly-once drain ÷ at-least-once drain", medianOf(all, exactlyOnce, rate)/medianOf(all, deliveries[0], rate), "")
	d.result.record("peak RSS, exactly-once drain", mib(int64(medianOf(all, exactlyOnce, func(f drainResult) float64 { return float64(f.Peak) }))), "MiB")
	return nil
}

// drainWithDelivery drains the backlog with RELAY_AFTER_PUBLISH=keep. It reads progress from the
// relay's metrics, because a topic's end offsets include transaction markers.
func (d *database) drainWithDelivery(ctx context.Context, slot, delivery string) (f drainResult, err error) {
	ctx, cancel := context.WithTimeout(ctx, drainLimit)
	defer cancel()
	p, err := d.start(ctx, launch{url: d.url(), slot: slot, after: "keep",
		env: []string{"RELAY_DELIVERY=" + delivery, "KAFKA_TRANSACTIONAL_ID=" + slot}}) // a shared id would resume at the previous run's checkpoint
	if err != nil {
		return f, err
	}
	defer p.Kill()
	defer d.deleteTopics(p.topic)
	s := span{relay: p}
	for {
		n, err := p.count(ctx)
		if err != nil {
			return f, err
		}
		cpu, err := child.CPU(p.Pid())
		if err != nil {
			return f, errors.Join(err, p.checkRunning())
		}
		current := sample{time.Now(), n, cpu}
		if n > 0 && s.first.rows == 0 {
			s.first = current
		}
		if n >= int64(d.rows) {
			s.last = current
			break
		}
		if err := sleepUntil(ctx, time.Now().Add(metricInterval)); err != nil {
			return f, fmt.Errorf("%d of %d records are acknowledged: %w\n%s", n, d.rows, err, p.tail())
		}
	}
	s.peak, err = child.Peak(p.Pid())
	if err != nil {
		return f, err
	}
	return drainResult{
		What: delivery, Socket: d.socket, Rows: d.rows, Rate: s.rate(s.last), CPU: s.cpu(), Peak: s.peak,
		FromStart: s.last.at.Sub(p.started).Seconds(), First: s.first.at.Sub(p.started).Seconds(),
	}, p.stop()
}

var httpAddr = regexp.MustCompile(`http=(\S+)`)

// count returns the number of acknowledged records, or 0 until the relay serves metrics.
func (p *process) count(ctx context.Context) (int64, error) {
	n, err := p.metric(ctx, acknowledged)
	return int64(n), err
}

// metric returns the value of a metric, or 0 until the relay serves metrics.
func (p *process) metric(ctx context.Context, name string) (float64, error) {
	log, err := os.ReadFile(p.log)
	if err != nil {
		return 0, err
	}
	m := httpAddr.FindSubmatch(log)
	if m == nil {
		return 0, p.checkRunning()
	}
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://"+string(m[1])+"/metrics", nil)
	if err != nil {
		return 0, err
	}
	res, err := http.DefaultClient.Do(req)
	if err != nil {
		return 0, errors.Join(err, p.checkRunning())
	}
	defer res.Body.Close()
	for lines := bufio.NewScanner(res.Body); lines.Scan(); {
		if value, ok := strings.CutPrefix(lines.Text(), name+" "); ok {
			return strconv.ParseFloat(value, 64)
		}
	}
	return 0, fmt.Errorf("the relay has no metric %s", name)
}

// measureStartup measures the time from process start to the publication of a pending event.
func (d *database) measureStartup(ctx context.Context) error {
	for _, delivery := range []string{"at-least-once", exactlyOnce} {
		if delivery == exactlyOnce {
			if err := d.fillCheckpoints(ctx); err != nil {
				return err
			}
		}
		r := launch{url: d.url(), slot: d.slot("start_" + strings.ReplaceAll(delivery, "-", "_")), after: "mark", env: []string{"RELAY_DELIVERY=" + delivery}}
		if _, err := d.conn.Exec(ctx, "TRUNCATE outbox"); err != nil {
			return fmt.Errorf("empty the table: %w", err)
		}
		if err := d.slots(ctx, strings.TrimPrefix(r.slot, d.slot(""))); err != nil {
			return err
		}
		var took time.Duration
		for range 2 { // the second start, which is reported, resumes from a checkpoint
			if _, err := d.conn.Exec(ctx, insert("1", "1", overrides{})); err != nil {
				return fmt.Errorf("write an event: %w", err)
			}
			p, err := d.start(ctx, r)
			if err != nil {
				return err
			}
			r.name = r.slot + "_again" // with a name set, start reuses the existing topic
			for n := int64(0); n == 0 && err == nil; {
				n, err = p.count(ctx)
				if err == nil && n == 0 {
					err = sleepUntil(ctx, time.Now().Add(2*time.Millisecond))
				}
			}
			took = time.Since(p.started)
			err = errors.Join(err, p.stop())
			if err != nil {
				return err
			}
		}
		d.logf("%s: first event %.0f ms after the start", delivery, took.Seconds()*1000)

		d.result.record("start to first event, "+delivery, took.Seconds(), "s")
	}
	return nil
}

// fillCheckpoints fills the checkpoint topic as a long-running relay would.
func (d *database) fillCheckpoints(ctx context.Context) error {
	client, err := kgo.NewClient(kgo.SeedBrokers(d.broker.Addr()), kgo.DefaultProduceTopic(checkpointTopic))
	if err != nil {
		return err
	}
	defer client.Close()
	value := make([]byte, 30)
	for i := range checkpointRecords {
		client.Produce(ctx, &kgo.Record{Key: []byte(strconv.Itoa(i % 1000)), Value: value}, nil)
	}
	return client.Flush(ctx)
}
