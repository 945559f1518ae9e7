package main

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
	"golang.org/x/sync/errgroup"
)

// withProducer labels a no-op reader that shares the machine with a Kafka producer.
const withProducer = "no-op reader with a producer"

// noopWithProducer runs the no-op reader while unrelated records are produced at the given rate. It
// shows how much the walsender slows down from sharing hardware with Kafka, a cost that no relay
// can avoid.
func (d *database) noopWithProducer(ctx context.Context, slot string, rate float64, rows int) (drainResult, error) {
	topic := d.slot(slot)
	if err := d.topic(ctx, topic); err != nil {
		return drainResult{}, err
	}
	defer d.deleteTopics(topic)

	producing, stop := context.WithCancel(ctx)
	defer stop()
	var producer errgroup.Group
	producer.Go(func() error { return d.produceAt(producing, topic, rate) })
	f, err := d.runNoop(ctx, slot, rows)
	stop()
	f.What = withProducer
	return f, errors.Join(err, producer.Wait())
}

// produceAt produces at a rate, in records per second, until the context ends.
func (d *database) produceAt(ctx context.Context, topic string, rate float64) error {
	client, err := d.baselineClient(kgo.ProducerLinger(0), kgo.ProducerBatchCompression(kgo.GzipCompression().WithLevel(1)),
		kgo.DefaultProduceTopic(topic), kgo.RequiredAcks(kgo.AllISRAcks()), kgo.MaxBufferedRecords(5000))
	if err != nil {
		return fmt.Errorf("create a producer: %w", err)
	}
	defer client.Close()

	failed := make(chan error, 1)
	value := body(0)
	headers := baselineHeaders()
	began := time.Now()
	for i := 0; ; i++ {
		if i%perTransaction == 0 && sleepUntil(ctx, began.Add(time.Duration(float64(i)/rate*float64(time.Second)))) != nil {
			return nil
		}

		client.Produce(ctx, &kgo.Record{Key: strconv.AppendInt(nil, int64(i%1000), 10), Value: value, Headers: headers}, func(_ *kgo.Record, err error) {
			if err != nil && ctx.Err() == nil {
				select {
				case failed <- err:
				default:
				}
			}
		})

		select {
		case err := <-failed:
			return fmt.Errorf("produce background load: %w", err)
		default:
		}
	}
}
