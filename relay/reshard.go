package relay

import (
	"cmp"
	"context"
	"errors"
	"log/slog"

	"github.com/prometheus/client_golang/prometheus"
	"golang.org/x/sync/errgroup"

	"walrelay/delivery"
	"walrelay/relay/admission"
	"walrelay/relay/reshard"
	"walrelay/sink"
)

// ReshardOptions describe a change of a table's shard count.
type ReshardOptions struct {
	Count int // the new count, from 1 to MaxShards

	// FromTable makes the new shards start with the table's pending rows. Otherwise running relays
	// must first finish the streams of the old shards, if there are any.
	FromTable bool
}

// Reshard changes the shard count of a table while writers continue, and returns the previous
// count. o must hold the settings of the table's relays; its own shard count is ignored. Afterwards
// only relays with the new count publish. If it is interrupted, call it again.
func Reshard(ctx context.Context, o Options, to ReshardOptions) (previous int, err error) {
	o.Relay.Shards = to.Count
	if errs := append(o.Relay.Validate(), o.Relay.CheckMessages(o.Replication.MessagePrefix)...); len(errs) > 0 {
		return 0, errors.Join(errs...)
	}

	o.Relay.Shards = 1
	o.Shard = 0
	o.Log = cmp.Or(o.Log, slog.Default())

	_, slots, err := newOutbox(o)
	if err != nil {
		return 0, err
	}

	slots.Log = o.Log
	slots.Failover = o.Replication.Failover

	change := reshard.Options{Table: slots, Count: max(1, to.Count), FromTable: to.FromTable,
		Settings:  admission.StoredSettings(o.Relay.Delivery == ExactlyOnce, slots.Outbox),
		Guarantee: delivery.AtLeastOnce{}, Streams: o.Relay.Mode != Polling, Log: o.Log}
	if o.Relay.Delivery != ExactlyOnce {
		return reshard.Run(ctx, change)
	}

	o.Kafka.Transactional = true
	producer, err := sink.New(o.Kafka, prometheus.NewRegistry(), o.Log, o.KafkaOpts...)
	if err != nil {
		return 0, err
	}

	change.Guarantee = delivery.ExactlyOnce{Kafka: producer}
	ctx, stop := context.WithCancel(ctx)
	group, ctx := errgroup.WithContext(ctx)
	group.Go(func() error { return producer.Run(ctx) })
	previous, err = reshard.Run(ctx, change)
	stop()
	err = errors.Join(err, group.Wait())
	producer.Close(ctx)
	return previous, err
}
