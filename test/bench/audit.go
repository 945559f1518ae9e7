package main

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"walrelay/internal/localdev/child"
	"walrelay/outbox"
)

const auditKeys = 10_000

// auditResult compares the cost of "walrelay audit" with that of only consuming the same records.
type auditResult struct {
	Events  int     `json:"events"`
	Seconds float64 `json:"seconds"`
	CPU     float64 `json:"cpu_seconds"`
	Peak    int64   `json:"peak_rss_bytes"`
	Reading float64 `json:"seconds_to_read"`
}

// audit measures "walrelay audit". Rows and records are generated directly, because publishing them
// through a relay would take longer than the measurement.
func (b *bench) audit(ctx context.Context) (err error) {
	d, err := b.database(ctx, "audit")
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, d.close()) }()

	const topic = "audit.order.created"
	if err := b.topic(ctx, topic); err != nil {
		return err
	}
	defer b.deleteTopics(topic)

	began := time.Now()
	if err := execute(ctx, d.adminURL(), "DROP PUBLICATION "+publication, "ALTER TABLE outbox SET UNLOGGED",
		fmt.Sprintf(`INSERT INTO outbox (event_id, aggregate_type, aggregate_id, event_type, payload, published_at)
			SELECT lpad(to_hex(n), 32, '0')::uuid, 'order', 'customer-' || n %% %d, 'OrderCreated', '{"n": 1}', now() FROM generate_series(1, %d) n`,
			auditKeys, b.auditEvents),
		"VACUUM (ANALYZE) outbox", "CHECKPOINT"); err != nil {
		return err
	}
	if err := b.produceAudited(ctx, topic); err != nil {
		return err
	}

	d.logf("generated %d published rows and their records in %.0f s", b.auditEvents, time.Since(began).Seconds())
	for range b.rounds {
		if err := b.auditOnce(ctx, d, topic); err != nil {
			return err
		}
	}
	return nil
}

// auditOnce times a plain consumer and then an audit of the same records.
func (b *bench) auditOnce(ctx context.Context, d *database, topic string) error {
	a := auditResult{Events: b.auditEvents}
	began := time.Now()
	if err := b.readAll(ctx, topic, b.auditEvents); err != nil {
		return err
	}
	a.Reading = time.Since(began).Seconds()

	cmd := exec.CommandContext(ctx, b.binary, "audit", "--strict", "--since", "1h")
	cmd.Env = append(minimalEnv(os.Environ()), "DATABASE_URL="+d.url(), "KAFKA_BROKERS="+b.broker.Addr(), "ROUTER_SERVICE=audit")
	var out bytes.Buffer
	cmd.Stdout = &out
	cmd.Stderr = &out
	began = time.Now()
	if err := cmd.Start(); err != nil {
		return err
	}

	ended := make(chan error, 1)
	go func() { ended <- cmd.Wait() }()
	for err, running := error(nil), true; running; {
		select {
		case err = <-ended:
			running = false
		case <-time.After(50 * time.Millisecond): // peak RSS is only readable while the process runs
			if peak, _ := child.Peak(cmd.Process.Pid); peak > 0 {
				a.Peak = peak
			}
		}
		if err != nil {
			return fmt.Errorf("walrelay audit: %w:\n%s", err, out.Bytes()[max(0, out.Len()-2000):])
		}
	}

	a.Seconds = time.Since(began).Seconds()
	a.CPU = (cmd.ProcessState.UserTime() + cmd.ProcessState.SystemTime()).Seconds()
	d.logf("%d events: audited in %.1f s, %.1f s of CPU, %.0f MiB; read in %.1f s", a.Events, a.Seconds, a.CPU, mib(a.Peak), a.Reading)
	b.result.Audited = a
	what := fmt.Sprintf("audit of %d events", a.Events)
	b.result.record(what, a.Seconds, "s")
	b.result.record(what+", CPU", a.CPU, "s")
	b.result.record(what+", peak RSS", mib(a.Peak), "MiB")
	b.result.record(what+" ÷ reading their records", a.Seconds/a.Reading, "")
	return nil
}

// produceAudited writes the records that a relay would have written.
func (b *bench) produceAudited(ctx context.Context, topic string) error {
	client, err := kgo.NewClient(kgo.SeedBrokers(b.broker.Addr()), kgo.DefaultProduceTopic(topic),
		kgo.ProducerLinger(5*time.Millisecond), kgo.MaxBufferedRecords(20_000))
	if err != nil {
		return fmt.Errorf("create a producer: %w", err)
	}
	defer client.Close()

	failed := make(chan error, 1)
	value := []byte(`{"n": 1}`)
	for n := 1; n <= b.auditEvents; n++ {
		id := outbox.EventID{12: byte(n >> 24), 13: byte(n >> 16), 14: byte(n >> 8), 15: byte(n)}
		client.Produce(ctx, &kgo.Record{Key: fmt.Appendf(nil, "customer-%d", n%auditKeys), Value: value,
			Headers: []kgo.RecordHeader{{Key: "event_id", Value: id.Append(nil)}}}, func(_ *kgo.Record, err error) {
			if err != nil {
				select {
				case failed <- err:
				default:
				}
			}
		})
	}

	err = client.Flush(ctx)
	select {
	case first := <-failed:
		err = errors.Join(first, err)
	default:
	}
	if err != nil {
		return fmt.Errorf("write the records: %w", err)
	}
	return nil
}

// readAll consumes and discards n records.
func (b *bench) readAll(ctx context.Context, topic string, n int) error {
	client, err := kgo.NewClient(kgo.SeedBrokers(b.broker.Addr()), kgo.ConsumeTopics(topic))
	if err != nil {
		return fmt.Errorf("create a consumer: %w", err)
	}
	defer client.Close()

	for n > 0 {
		fetches := client.PollFetches(ctx)
		if err := errors.Join(fetches.Err(), ctx.Err()); err != nil {
			return fmt.Errorf("read the records: %w", err)
		}
		n -= fetches.NumRecords()
	}
	return nil
}
