package relay

import (
	"cmp"
	"context"
	"errors"
	"log/slog"

	"github.com/jackc/pgx/v5"
	"github.com/prometheus/client_golang/prometheus"
	"golang.org/x/sync/errgroup"

	"walrelay/delivery"
	"walrelay/polling/pool"
	"walrelay/postgres/setup"
	"walrelay/postgres/shard"
	"walrelay/postgres/table"
	"walrelay/relay/admission"
	"walrelay/relay/monitor"
	"walrelay/relay/reshard"
	"walrelay/sink"
)

// Admin is unsupported: it adds what the walrelay command does with Options other than running a relay.
type Admin Options

// Setup returns the settings from which package setup builds the whole outbox, regardless of shards.
func (a Admin) Setup() setup.Settings {
	return setup.Settings{
		Database: a.Database, URLFile: a.URLFile, Outbox: a.Outbox, AfterPublish: a.Relay.AfterPublish, Router: a.Router,
		Slot: a.Replication.Slot, Publication: a.Replication.Publication, MessagePrefix: a.Replication.MessagePrefix,
		OID: a.Internal.TableOID, Program: table.Program(a.Internal.Program), Dial: a.Dial, KeepDeadLetters: a.Relay.KeepDeadLetters,
		RowLimit: a.Kafka.RowLimit(), Encoded: a.Kafka.Schemas.URL != "",
		Choices: Options(a).choices(), Templated: a.Relay.Templates != nil,
	}
}

// Acceptance returns the work of walrelay accept for these options, whose brokers have the given cluster id. It opens no connection.
func (a Admin) Acceptance(cluster string) (admission.Acceptance, error) {
	outbox, routes, err := setup.Routed(a.Setup())
	if err != nil {
		return admission.Acceptance{}, err
	}

	o := Options(a)
	o.Log = cmp.Or(o.Log, slog.New(slog.DiscardHandler))
	return admission.Acceptance{Outbox: outbox, Shards: o.Relay.Shards, Cluster: cluster, Partitioner: o.partitioner(routes)}, nil
}

// Peek reads the status of an outbox from PostgreSQL, without a running relay and without writing.
// With RELAY_AFTER_PUBLISH=keep, the number of pending rows is unknown.
func (a Admin) Peek(ctx context.Context) (Status, error) {
	o := Options(a)
	outbox, slots, err := newOutbox(o)
	if err != nil {
		return Status{}, err
	}

	s, err := monitor.Peek(ctx, o.monitorTarget(outbox, slots))
	s.Shard = outbox.Shard.String()
	return s, err
}

// CheckResume returns the *FatalError with which a relay with these options would refuse its first start,
// in any shard. It needs no running relay, and changes no row of the outbox.
func (a Admin) CheckResume(ctx context.Context) error {
	o := Options(a)
	for _, id := range shard.All(o.Relay.Shards) {
		o.Shard = id.Index
		settings, err := o.setup()
		if err != nil {
			return err
		}
		outbox, routes, err := setup.Routed(settings)
		if err != nil {
			return err
		}

		checks := admission.Options{Outbox: outbox, Existing: o.Relay.ExistingRows, Partitioner: o.partitioner(routes)}
		err = outbox.WithConn(ctx, func(conn *pgx.Conn, info table.Info) error {
			if o.Relay.Mode != Polling { // a first start that finds a slot streams from it
				status, err := o.slots(outbox).Status(ctx, conn)
				if err != nil {
					return err
				}
				if status.Slot {
					return nil
				}
			}
			_, err := checks.CheckFirstStart(ctx, conn, info)
			return err
		})
		if err != nil {
			return err
		}
	}
	return nil
}

// Reshard changes the shard count of a table while writers continue, and returns the previous
// count. a must hold the settings of the table's relays; its own shard count is ignored. Afterwards
// only relays with the new count publish. If it is interrupted, call it again.
//
// With fromTable, the new shards start with the table's pending rows. Otherwise running relays
// must first finish the streams of the old shards, if there are any.
func (a Admin) Reshard(ctx context.Context, count int, fromTable bool) (previous int, err error) {
	o := Options(a)
	o.Relay.Shards = count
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

	change := reshard.Options{Table: slots, Count: max(1, count), FromTable: fromTable,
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

// NewPool returns workers for relays that have these options except for their table, poll, and
// deliver at least once. With RELAY_MODE=auto, a temporary slot wakes them. It opens no connection.
func (a Admin) NewPool() (*pool.Pool, error) {
	o := Options(a)
	outbox, _, err := newOutbox(o)
	if err != nil {
		return nil, err
	}

	o.followPrimary(outbox)
	o.Kafka.BufferBytes = o.windowBytes()
	return pool.New(pool.Options{Workers: o.Internal.Workers, Database: outbox.Database, Queries: o.Internal.Queries,
		Kafka: o.Kafka, KafkaOpts: o.KafkaOpts,
		Cycles: monitor.NewCycleHistogram(), Registry: o.Registry, Log: o.Log, Slot: o.Relay.Mode == Auto, MaxRetainedWAL: o.Replication.MaxRetainedWAL})
}
