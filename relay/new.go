package relay

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"walrelay/delivery"
	"walrelay/internal/logonce"
	"walrelay/internal/panics"
	"walrelay/polling"
	"walrelay/postgres"
	"walrelay/postgres/deadletter"
	"walrelay/postgres/leader"
	"walrelay/postgres/settle"
	"walrelay/postgres/setup"
	"walrelay/postgres/slot"
	"walrelay/postgres/table"
	"walrelay/relay/admission"
	"walrelay/relay/maintenance"
	"walrelay/relay/monitor"
	"walrelay/replication"
	"walrelay/replication/slotlifecycle"
	"walrelay/router"
)

// New validates the options and registers the metrics. It opens no connection.
func New(o Options) (*Relay, error) {
	if errs := append(o.Relay.Validate(), o.Relay.CheckMessages(o.Replication.MessagePrefix)...); len(errs) > 0 {
		return nil, errors.Join(errs...)
	}
	if err := errors.Join(o.Kafka.Schemas.CheckFormat(o.Router.Format), o.Router.CheckTopicColumn(o.Outbox.Columns.Topic)); err != nil {
		return nil, err
	}

	if o.Log == nil {
		o.Log = slog.Default()
	}
	o.Log = logonce.Scope(o.Log)

	r := &Relay{cfg: o.Relay, log: o.Log, sampling: make(chan struct{}, 1)}
	if !o.Internal.OwnMonitoring {
		r.monitorInto = o.Registry
	}
	if o.Registry == nil {
		o.Registry = prometheus.NewRegistry()
	}

	r.metrics = newMetrics(o.Registry)
	r.aborted, r.abort = context.WithCancel(panics.WithHandler(context.Background(), o.Internal.OnPanic))
	o.Kafka.Transactional = o.Relay.Delivery == ExactlyOnce
	o.Kafka.BufferBytes = o.windowBytes()
	o.Kafka.ShortenTopicWaits = o.Relay.UsesDeadLetters() && o.Relay.PoisonScope == KeyScope

	if o.Internal.NoOwnTables {
		o = o.withoutOwnTables()
	}

	settings, err := o.setup()
	if err != nil {
		return nil, err
	}

	outbox, routes, err := setup.Routed(settings)
	if err != nil {
		return nil, err
	}

	outbox.MinRangeRows = o.Internal.MinRangeRows
	o.followPrimary(outbox)
	outbox.Database.AfterConnect = r.auth.connected

	r.host, err = r.newHost(o)
	if err != nil {
		return nil, err
	}

	r.source = r.newSources(o, outbox, routes)
	r.partitions = newPartitionMonitor(o, r.source)

	target := o.monitorTarget(&r.source.outbox, r.source.slots)
	target.Pool = r.host.queries
	target.Ignored = r.source.memory.Ignored
	if t := o.Internal.Pooled; t != nil {
		target.Pooled = t.Pool().Len
	}

	r.monitor = monitor.New(target, (*monitored)(r), o.Log)
	o.Registry.MustRegister(r.monitor, prometheus.NewGaugeFunc(prometheus.GaugeOpts{
		Name: "walrelay_cluster_differs", Help: "1 while this relay waits because the leader has another Kafka cluster."},
		func() float64 { return delivery.Bit(r.source.clusterDiffers()) }))

	tasks := maintenance.Options{Outbox: r.source.outbox, Retention: o.Relay.Retention, DeadLetterTopic: o.Relay.DeadLetterTopic,
		Kafka: o.Kafka, KafkaOpts: o.KafkaOpts, IsLeader: r.source.isLeader, IsStandby: r.source.IsStandby, Registry: o.Registry, Log: o.Log}
	tasks.UnstoredIgnored = r.source.memory.Ignored.Unstored
	tasks.Streamed = r.source.streamed
	tasks.CopyPool = o.Internal.Queries
	tasks.RetentionPool = o.Internal.Retention

	if t := o.Internal.Pooled; t != nil {
		tasks.Pooled = &maintenance.Pooled{Copying: t.Pool().Copying, HasNewDeadLetters: r.source.watchDeadLetters()}
	}

	if !outbox.Shard.First() {
		tasks.DeadLetterTopic = ""
		tasks.IsLeader = func() bool { return false }
	}

	r.maintenance = maintenance.New(tasks)

	checkClient.Do(func() { warnOfUntestedClient(o.Log, dependencies()) })
	return r, nil
}

// followPrimary keeps the connections on the writable server. A supervisor probes for all its relays.
func (o Options) followPrimary(outbox *table.Outbox) {
	if shared := o.Internal.Queries; shared != nil {
		shared.FollowWith(outbox.Database)
	} else {
		postgres.FollowPrimary(outbox.Database, cmp.Or(o.Log, slog.Default()))
	}
}

// newHost selects the host, and sets r.sink to its producer.
func (r *Relay) newHost(o Options) (*host, error) {
	if t := o.Internal.Pooled; t != nil {
		return r.pooledHost(t, o.Internal.Queries), nil
	}
	return r.dedicatedHost(o)
}

// newSources creates the sources that RELAY_MODE needs.
func (r *Relay) newSources(o Options, outbox *table.Outbox, routes *router.Router) *sources {
	h := r.host
	pub := delivery.NewKafka(routes, r.sink, h.records, outbox.Program, o.Internal.Trace)
	src := &sources{outbox: *outbox, slots: o.slots(outbox), routes: routes, producer: r.sink, pub: pub, host: h, member: o.Internal,
		mode: o.Relay.Mode, retry: o.Replication.RetryInterval, existing: o.Relay.ExistingRows, log: o.Log, createdAt: time.Now(),
		changes: prometheus.NewCounterVec(prometheus.CounterOpts{
			Name: "walrelay_mode_changes_total", Help: "Switches between streaming and polling, by new mode and cause."}, []string{"to", "cause"})}
	o.Registry.MustRegister(src.changes)
	src.fitness.problem.Store(&errUnverified)
	src.active.Store(&activeMode{mode: WAL})

	if src.mode == Polling {
		src.active.Store(&activeMode{mode: Polling})
	}

	var buffer *settle.DeadLetterBuffer // nil: the relay halts at a poison row
	if o.Relay.UsesDeadLetters() {
		buffer = settle.NewDeadLetterBuffer(o.Relay.PoisonScope == KeyScope)
	}

	limiter, _ := o.Kafka.TopicCounter.(delivery.MemoryCounter) // the program's memory limiter is both
	src.deadLetters = delivery.NewDeadLetters(delivery.DeadLetterOptions{
		Buffer: buffer, Router: routes, Program: outbox.Program, MemoryLimit: o.Relay.MemoryLimit, Memory: limiter,
		Discarded: r.metrics.discarded, Registry: o.Registry, Log: o.Log,
	})

	src.guarantee = delivery.AtLeastOnce{}
	if o.Relay.Delivery == ExactlyOnce {
		src.guarantee = delivery.ExactlyOnce{Kafka: pub}
	}

	if o.Internal.Verified {
		src.fitness.problem.Store(nil)
	}

	src.tables = admission.NewTables(admission.Options{
		Outbox: &src.outbox, Slots: src.slots, DeadLetters: src.deadLetters, Existing: src.existing, Relay: src, Log: o.Log,
		Streams: src.mode != Polling, ExactlyOnce: src.guarantee.Transactional(), Discovered: o.Internal.TableRemoved != nil,
		Partitioner: o.partitioner(routes), Memory: cmp.Or(o.Internal.Memory, new(admission.Memory)),
	}, o.Registry)

	src.steps = src
	var tables delivery.Tables = src.tables
	var unused delivery.UnusedDeadLetters = deadletter.For(outbox)
	if o.Internal.NoOwnTables {
		src.steps = noTableSteps{}
		tables = delivery.NoTables{}
		unused = delivery.NoTables{}
	}

	src.deps = &delivery.Deps{
		Outbox: outbox, Publisher: pub, Guarantee: src.guarantee, Lease: new(leader.Lease), Tables: tables, DeadLetters: src.deadLetters, UnusedDeadLetters: unused,
		Metrics: delivery.NewMetrics(o.Registry, src.view), RowLimit: o.Kafka.RowLimit(), Log: o.Log,
	}
	src.memory = delivery.NewMemory(src.deps)

	o.Polling.BatchBytes = o.batchBytes()
	poll := polling.Options{
		Config: o.Polling, Deps: src.deps, Memory: src.memory, Registry: o.Registry, Host: h.Host, Hosting: h.polling, OnTakeoverRequest: r.onRequest,
	}
	if src.mode != Polling {
		src.enableStreaming(o, r.onRequest)
		poll.Polled = src.lifecycle
	}

	src.poll = polling.New(poll)
	return src
}

// enableStreaming creates the controller of the slot and the source that streams from it.
func (s *sources) enableStreaming(o Options, onTakeoverRequest func() bool) {
	s.lifecycle = slotlifecycle.New(slotlifecycle.Options{
		Deps: s.deps, Leadership: s.memory.Leadership, Latest: &s.memory.Latest,
		Names: s.slots.Names, ExistingRows: s.tables, TableRemoved: o.Internal.TableRemoved, Registry: o.Registry,
		MaxRetainedWAL: o.Replication.MaxRetainedWAL, Failover: o.Replication.Failover, MayPoll: s.mode == Auto,
	})
	s.pub.ReportPolledTo(s.lifecycle.Polled())
	s.wal = replication.New(replication.Options{
		Config: o.Replication, Deps: s.deps, Memory: s.memory, Lifecycle: s.lifecycle, Registry: o.Registry,
		Sweep: o.Relay.SweepInterval, MaxUnsettled: o.unsettledRows(), SettleTimeout: o.Relay.ShutdownTimeout / 2, SettleRows: o.Internal.SettleRows,
		HeldBytes: o.heldBytes(), OnTakeoverRequest: onTakeoverRequest, BeforeStop: s.renewTrialBeforeStop, ReadsCommitted: s.mode == Auto,
	})

	o.Registry.MustRegister(prometheus.NewGaugeFunc(prometheus.GaugeOpts{
		Name: "walrelay_fallback_misses_rows", Help: "1 while this relay polls because it cannot stream, and has missed deleted rows within 15 minutes.",
	}, func() float64 { return delivery.Bit(s.unseenError() != nil) }))
}

// setup returns the settings of the relay's shard.
func (o Options) setup() (settings setup.Settings, err error) {
	settings = Admin(o).Setup()
	settings.Shard, err = o.shardID()
	return settings, err
}

func (o Options) partitioner(routes *router.Router) admission.Partitioner {
	return admission.Partitioner{Routes: routes, Kafka: o.Kafka.ResolveSchemes(), KafkaOpts: o.KafkaOpts, Pooled: o.Internal.Pooled != nil, Log: o.Log}
}

func (o Options) monitorTarget(t *table.Outbox, slots *slot.Manager) monitor.Target {
	return monitor.Target{Outbox: *t, Slot: slots, PollingOnly: o.Relay.Mode == Polling, DropsSlot: o.Relay.Mode == Auto}
}

// newOutbox returns the table without the router's columns, and a manager for reading its slot.
func newOutbox(o Options) (*table.Outbox, *slot.Manager, error) {
	settings, err := o.setup()
	if err != nil {
		return nil, nil, err
	}

	t, err := setup.Outbox(settings)
	if err != nil {
		return nil, nil, err
	}
	return t, o.slots(t), nil
}

func (o Options) slots(t *table.Outbox) *slot.Manager {
	m := setup.Slots(t)
	m.MaxRetainedWAL = o.Replication.MaxRetainedWAL
	return m
}
