package main

import (
	"context"
	"encoding/json"
	"fmt"
	"strconv"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/twmb/franz-go/pkg/kgo"
	"golang.org/x/sync/errgroup"
)

// commitAll commits the events of f on schedule, rowsPerCommit at a time. Commits wait for the
// disk, so higher rates use more connections.
func (d *database) commitAll(ctx context.Context, f *timings, rate, rowsPerCommit int) error {
	return d.commitWith(ctx, 1+rate/rowsPerCommit/250, f, rate, rowsPerCommit)
}

// due returns when event i is scheduled, relative to the first.
func due(i, rate int) time.Duration { return time.Duration(i) * time.Second / time.Duration(rate) }

// commitWith is commitAll with the given number of connections. If f is ended early, the committed
// events have consecutive numbers.
func (d *database) commitWith(ctx context.Context, writers int, f *timings, rate, rowsPerCommit int) error {
	emit := "SELECT " + emitSQL("$1::text", "$2::jsonb")
	var next atomic.Int64
	group, ctx := errgroup.WithContext(ctx)
	for range writers {
		group.Go(func() error {
			conn, err := pgx.Connect(ctx, d.adminURL())
			if err != nil {
				return fmt.Errorf("connect a writer: %w", err)
			}
			defer conn.Close(context.WithoutCancel(ctx))

			for !f.ended.Load() {
				i := int(next.Add(int64(rowsPerCommit))) - rowsPerCommit
				if i+rowsPerCommit > len(f.sent) {
					return nil
				}
				if err := sleepUntil(ctx, f.began.Add(due(i, rate))); err != nil {
					return err
				}

				keys := make([]string, rowsPerCommit)
				bodies := make([]string, rowsPerCommit)
				for n := range rowsPerCommit {
					keys[n] = strconv.Itoa((i + n) % 1000)
					bodies[n] = string(d.body(i + n))
				}

				insert := `INSERT INTO outbox (aggregate_type, aggregate_id, event_type, payload) `
				switch {
				case d.messages && rowsPerCommit == 1:
					_, err = conn.Exec(ctx, emit, keys[0], bodies[0])
				case rowsPerCommit == 1:
					_, err = conn.Exec(ctx, insert+`VALUES ('order', $1, 'OrderCreated', $2)`, keys[0], bodies[0])
				default:
					_, err = conn.Exec(ctx, insert+`SELECT 'order', key, 'OrderCreated', body FROM unnest($1::text[], $2::jsonb[]) e (key, body)`, keys, bodies)
				}
				if err != nil {
					return fmt.Errorf("commit event %d: %w", i, err)
				}

				for n := range rowsPerCommit {
					f.markSent(i + n)
				}
			}
			return nil
		})
	}
	return group.Wait()
}

// produceAll produces the baseline records, offset by half an interval from the commits. It uses
// the relay's producer settings: no linger, acks=all, and no compression of a single small record.
func (d *database) produceAll(ctx context.Context, f *timings, topic string) error {
	client, err := d.baselineClient(kgo.ProducerLinger(0), kgo.ProducerBatchCompression(kgo.NoCompression()),
		kgo.DefaultProduceTopic(topic), kgo.RequiredAcks(kgo.AllISRAcks()))
	if err != nil {
		return fmt.Errorf("create a producer: %w", err)
	}
	defer client.Close()

	pause := time.Second / time.Duration(d.baselineRate)
	var failed atomic.Pointer[error]
	for i := range f.sent {
		if err := sleepUntil(ctx, f.began.Add(time.Duration(i)*pause+pause/2)); err != nil {
			return err
		}

		record := &kgo.Record{Key: []byte(strconv.Itoa(i % 1000)), Value: body(i), Headers: baselineHeaders(), Timestamp: time.Now()}
		f.markSent(i)
		client.Produce(ctx, record, func(_ *kgo.Record, err error) {
			if err != nil {
				failed.CompareAndSwap(nil, &err)
			}
		})
	}

	if err := client.Flush(ctx); err != nil {
		return fmt.Errorf("produce the baseline: %w", err)
	}
	if err := failed.Load(); err != nil {
		return fmt.Errorf("produce the baseline: %w", *err)
	}
	return nil
}

// baselineHeaders returns headers of the same number and size as those of a relayed record.
func baselineHeaders() []kgo.RecordHeader {
	header := func(key, value string) kgo.RecordHeader { return kgo.RecordHeader{Key: key, Value: []byte(value)} }
	return []kgo.RecordHeader{
		header("event_id", "00000000-0000-4000-8000-000000000000"), header("event_type", "OrderCreated"), header("aggregate_type", "order"),
		header("aggregate_id", "customer-0"), header("created_at", "2026-11-30T10:00:00.123456Z"), header("position", "00000001/0000000001928750/00000000"),
	}
}

// body returns the payload of event i.
func (d *database) body(i int) []byte {
	if d.large {
		return padded(body(i))
	}
	return body(i)
}

// body returns about 300 bytes of JSON that contain i.
func body(i int) []byte {
	const note = "a customer of the shop rang twice and asked for the parcel to be left with the neighbour of the house across the street; " +
		"the courier has been told, the order is otherwise unchanged and is to be delivered on the day that was agreed at checkout, by noon"
	return fmt.Appendf(nil, `{"note": %q, "number": %d}`, note, i)
}

func numberOf(value []byte) (int, error) {
	var event struct{ Number int }
	if err := json.Unmarshal(value, &event); err != nil {
		return 0, fmt.Errorf("read the number of an event: %w", err)
	}
	return event.Number, nil
}
