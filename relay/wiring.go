package relay

import (
	"cmp"
	"context"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"walrelay/delivery"
	"walrelay/internal/panics"
	"walrelay/polling"
	"walrelay/postgres/deadletter"
	"walrelay/postgres/leader"
	"walrelay/postgres/settle"
	"walrelay/postgres/table"
	"walrelay/relay/admission"
	"walrelay/relay/control"
	"walrelay/relay/maintenance"
	"walrelay/relay/monitor"
	"walrelay/replication"
	"walrelay/replication/slotlifecycle"
	"walrelay/router"
	"walrelay/sink"
	"walrelay/sink/clusterid"
)

// wiring holds the parts of a relay while New creates them, in the order of their dependencies. No part refers to it.
type wiring struct {
	Options
	outbox  *table.Outbox
	routes  *router.Router
	metrics *metrics
	auth    *authGrace

	// From buildDelivery.
	member  *control.Options
	queries queries
	kafka   producer
	pub     *delivery.Kafka
	active  *activeMode
	cluster *clusterRecord
	tables  *admission.Tables
	deps    *delivery.Deps
	memory  *delivery.Memory
	trial   *trial

	// From buildSources.
	host     host
	modes    *modeSwitch
	unseen   *unseenWatch
	activity *activity

	// From buildStandby.
	failures *failureLog
	gates    *gateWatch
	fitness  *fitness
	resume   *resumeCheck
	yielder  *yielder // buildSources allocates it, because the sources ask it whether to offer a takeover
}

// buildDelivery creates what the sessions of both modes share.
func (w *wiring) buildDelivery() (err error) {
	lease := new(leader.Lease)
	w.kafka, err = w.newProducer(lease)
	if err != nil {
		return err
	}

	w.member = new(w.Internal)
	w.queries = queries{outbox: w.outbox, pool: w.member.Queries}
	if w.member.Pooled != nil {
		w.queries.pool = w.member.Queries.Impatient()
	}

	w.pub = delivery.NewKafka(w.routes, w.kafka.sink, w.kafka.records, w.outbox.Program, w.member.Trace)
	var guarantee delivery.Guarantee = delivery.AtLeastOnce{}
	if w.Relay.Delivery == ExactlyOnce {
		guarantee = delivery.ExactlyOnce{Kafka: w.pub}
	}

	var buffer *settle.DeadLetterBuffer // nil: the relay halts at a poison row
	if w.Relay.UsesDeadLetters() {
		buffer = settle.NewDeadLetterBuffer(w.Relay.PoisonScope == KeyScope)
	}

	limiter, _ := w.Kafka.TopicCounter.(delivery.MemoryCounter) // the program's memory limiter is both
	deadLetters := delivery.NewDeadLetters(delivery.DeadLetterOptions{
		Buffer: buffer, Router: w.routes, Program: w.outbox.Program, MemoryLimit: w.Relay.MemoryLimit, Memory: limiter,
		Discarded: w.metrics.discarded, Registry: w.Registry, Log: w.Log,
	})

	w.active = newActiveMode(w.Relay.Mode)
	w.cluster = &clusterRecord{watcher: w.kafka.cluster, queries: w.queries, log: w.Log}
	w.tables = admission.NewTables(admission.Options{
		Outbox: w.outbox, Slots: w.slots(w.outbox), DeadLetters: deadLetters, Existing: w.Relay.ExistingRows, Log: w.Log,
		Streams: w.Relay.Mode != Polling, ExactlyOnce: guarantee.Transactional(), Discovered: w.member.TableRemoved != nil,
		Partitioner: w.partitioner(w.routes), Memory: cmp.Or(w.member.Memory, new(admission.Memory)),
		Cluster: w.cluster, Polls: w.active.polls, PausedTopics: w.pub.Paused,
	}, w.Registry)

	var tables delivery.Tables = w.tables
	var unused delivery.UnusedDeadLetters = deadletter.For(w.outbox)
	if w.member.NoOwnTables {
		tables = delivery.NoTables{}
		unused = delivery.NoTables{}
	}

	w.deps = &delivery.Deps{
		Outbox: w.outbox, Publisher: w.pub, Guarantee: guarantee, Lease: lease, Metrics: delivery.NewMetrics(w.Registry), RowLimit: w.Kafka.RowLimit(),
		Tables: tables, DeadLetters: deadLetters, UnusedDeadLetters: unused, Log: w.Log,
	}
	w.memory = delivery.NewMemory(w.deps)
	w.trial = &trial{deps: w.deps, queries: w.queries, open: &w.tables.InTrial}
	return nil
}

// newProducer creates the relay's producer, or returns that of its worker.
func (o Options) newProducer(lease *leader.Lease) (producer, error) {
	if t := o.Internal.Pooled; t != nil {
		return producer{sink: t.Producer(), records: t.Records(), cluster: t.Cluster()}, nil
	}

	cluster := new(clusterid.Watcher)
	own, err := sink.New(o.Kafka, o.Registry, o.Log, cluster.AddTo(o.KafkaOpts)...)
	if err != nil {
		return producer{}, err
	}
	if !o.Kafka.Transactional { // in exactly-once, Kafka fences a former leader
		own.RequireLease(lease.Valid)
	}
	return producer{sink: own, records: own, cluster: cluster}, nil
}

// buildSources creates the sources that RELAY_MODE needs, and what switches between them.
func (w *wiring) buildSources() {
	w.yielder = new(yielder)
	w.Polling.BatchBytes = w.batchBytes()
	options := polling.Options{Config: w.Polling, Deps: w.deps, Memory: w.memory, Registry: w.Registry, OnTakeoverRequest: w.yielder.onRequest}

	var wal *replication.Source
	var lifecycle *slotlifecycle.Controller
	if w.Relay.Mode != Polling {
		wal, lifecycle = w.newStream()
		options.Polled = lifecycle
	}

	if t := w.member.Pooled; t != nil {
		w.host = pooled{t}
		options.Hosting = t.Hosting()
		options.Hosting.Queries = w.queries.pool
	} else {
		w.host = &dedicated{deps: w.deps, sink: w.kafka.sink, lifecycle: lifecycle}
		options.Hosting = polling.DedicatedHosting(w.Registry)
	}
	options.Host = w.host
	poll := polling.New(options)

	pause := &pause{outbox: w.outbox, tables: w.tables, host: w.host, pub: w.pub, contact: &w.memory.WaitContact, log: w.Log}
	w.unseen = &unseenWatch{deps: w.deps, active: w.active, poll: poll, lifecycle: lifecycle, shared: w.queries.pool}
	w.modes = &modeSwitch{configured: w.Relay.Mode, retry: w.Replication.RetryInterval, member: w.member, memory: w.memory, outbox: w.outbox,
		queries: w.queries, log: w.Log, wal: wal, lifecycle: lifecycle, poll: poll, pause: pause, active: w.active, changes: w.metrics.changes}

	var first prelude = noPrelude{}
	if !w.member.NoOwnTables {
		first = &tablePrelude{deps: w.deps, carried: w.memory.Carried, tables: w.tables, pub: w.pub, poll: poll, pause: pause, modes: w.modes}
	}

	sources := map[Mode]source{Polling: &pollSource{poll: poll, prelude: first, pub: w.pub, modes: w.modes, unseen: w.unseen, woken: options.Hosting.Woken}}
	if wal != nil {
		sources[WAL] = &streamSource{wal: wal, poll: poll, prelude: first}
		w.Registry.MustRegister(prometheus.NewGaugeFunc(prometheus.GaugeOpts{
			Name: "walrelay_fallback_misses_rows", Help: "1 while this relay polls because it cannot stream, and has missed deleted rows within 15 minutes.",
		}, asGauge(w.unseen.missesRows)))
	}

	w.activity = &activity{sources: sources, active: w.active, pause: pause, settings: w.tables.Settings, member: w.member,
		waitContact: &w.memory.WaitContact, createdAt: time.Now()}
	delivery.RegisterView(w.Registry, w.activity.view)
}

// newStream creates the controller of the slot and the source that streams from it.
func (w *wiring) newStream() (*replication.Source, *slotlifecycle.Controller) {
	lifecycle := slotlifecycle.New(slotlifecycle.Options{
		Deps: w.deps, Leadership: w.memory.Leadership, Latest: &w.memory.Latest,
		Names: w.tables.Slots.Names, ExistingRows: w.tables, TableRemoved: w.member.TableRemoved, Registry: w.Registry,
		MaxRetainedWAL: w.Replication.MaxRetainedWAL, Failover: w.Replication.Failover, MayPoll: w.Relay.Mode == Auto,
	})
	w.pub.ReportPolledTo(lifecycle.Polled())

	return replication.New(replication.Options{
		Config: w.Replication, Deps: w.deps, Memory: w.memory, Lifecycle: lifecycle, Registry: w.Registry,
		Sweep: w.Relay.SweepInterval, MaxUnsettled: w.unsettledRows(), SettleTimeout: w.Relay.ShutdownTimeout / 2, SettleRows: w.member.SettleRows,
		HeldBytes: w.heldBytes(), OnTakeoverRequest: w.yielder.onRequest, BeforeStop: w.trial.updateBeforeStop, ReadsCommitted: w.Relay.Mode == Auto,
	}), lifecycle
}

// buildStandby creates the parts that decide whether the relay may take over, or should yield.
func (w *wiring) buildStandby() {
	w.gates = &gateWatch{settings: w.tables.Settings, sharding: w.tables.Gate, cluster: w.cluster, activity: w.activity, modes: w.modes,
		lifecycle: w.modes.lifecycle, latest: &w.memory.Latest, queries: w.queries, host: w.host, log: w.Log}
	w.Registry.MustRegister(prometheus.NewGaugeFunc(prometheus.GaugeOpts{
		Name: "walrelay_cluster_differs", Help: "1 while this relay waits because the leader has another Kafka cluster.",
	}, asGauge(w.gates.clusterDiffers)))

	verifier := &verifier{outbox: w.outbox, member: w.member, queries: w.queries, tables: w.tables, gates: w.gates, log: w.Log}
	if w.Relay.Mode == WAL {
		verifier.stream = w.modes.wal
	}

	pooled := w.member.Pooled != nil
	w.resume = &resumeCheck{activity: w.activity, verifier: verifier, tables: w.tables, queries: w.queries, host: w.host, pooled: pooled, log: w.Log}
	w.fitness = &fitness{activity: w.activity, gates: w.gates, unseen: w.unseen, verifier: verifier, host: w.host, pooled: pooled, log: w.Log}
	if !w.member.Verified {
		w.fitness.problem.Store(&errUnverified)
	}

	w.failures = &failureLog{sessions: w.metrics.sessions, log: w.Log}
	*w.yielder = yielder{outbox: w.outbox, member: w.member, sink: w.kafka.sink, activity: w.activity, fitness: w.fitness, sharding: w.tables.Gate,
		failures: w.failures, log: w.Log}
}

// buildRelay creates the loop, and the work that runs next to it.
func (w *wiring) buildRelay(monitorInto prometheus.Registerer) *Relay {
	poison := &poisonHandler{deadLetters: w.deps.DeadLetters, isolation: w.memory.Isolation, tables: w.tables, metrics: w.metrics, log: w.Log}
	loop := &sessionLoop{deps: w.deps, memory: w.memory, member: w.member, host: w.host, queries: w.queries, sources: w.activity.sources, modes: w.modes,
		gates: w.gates, fitness: w.fitness, yielder: w.yielder, auth: w.auth, poison: poison, failures: w.failures, backoff: newBackoff()}

	delays := &delayMonitor{deps: w.deps, kafka: w.kafka, pooled: w.member.Pooled != nil}
	tasks := w.newMaintenance()
	report := &reporter{deps: w.deps, memory: w.memory, kafka: w.kafka, pooled: w.member.Pooled, activity: w.activity, modes: w.modes,
		pause: w.activity.pause, fitness: w.fitness, failures: w.failures, delays: delays, maintenance: tasks, metrics: w.metrics}

	aborted, abort := context.WithCancel(panics.WithHandler(context.Background(), w.member.OnPanic))
	return &Relay{
		shutdownTimeout: w.Relay.ShutdownTimeout, member: w.member, deps: w.deps,
		loop: loop, host: w.host, maintenance: tasks, checks: w.newChecks(delays), yielder: w.yielder, trial: w.trial,
		gates: w.gates, fitness: w.fitness, resume: w.resume,
		monitor: w.newMonitor(report), sampling: make(chan struct{}, 1), monitorInto: monitorInto, abort: abort, aborted: aborted,
	}
}

// newChecks lists the periodic checks. Each has a goroutine, except that a pooled table runs them in this order on one.
func (w *wiring) newChecks(delays *delayMonitor) []check {
	partitions := newPartitionMonitor(w.Options, w.deps, w.kafka, w.queries)
	topics := &topicMonitor{deps: w.deps, activity: w.activity, sink: w.kafka.sink, routes: w.routes, queries: w.queries,
		patient: queries{outbox: w.outbox, pool: w.member.Queries}, retries: make(map[string]topicRetry)}

	return []check{
		{interval: partitionCheckInterval, ticks: ticks{partitions.tick}, cleanUp: partitions.disconnect},
		{interval: topicCheckInterval, ticks: ticks{topics.tick}},
		{interval: topicCheckInterval, ticks: ticks{delays.tick}},
		{interval: fitnessInterval, atOnce: true, ticks: ticks{w.fitness.tick, w.trial.update, w.resume.tick, w.gates.tick}},
	}
}

func (w *wiring) newMonitor(report *reporter) *monitor.Monitor {
	target := w.monitorTarget(w.outbox, w.tables.Slots)
	target.Pool = w.queries.pool
	target.Ignored = w.memory.Ignored
	if t := w.member.Pooled; t != nil {
		target.Pooled = t.Pool().Len
	}

	m := monitor.New(target, report, w.Log)
	w.Registry.MustRegister(m)
	return m
}

func (w *wiring) newMaintenance() *maintenance.Tasks {
	o := maintenance.Options{
		Outbox: *w.outbox, Retention: w.Relay.Retention, DeadLetterTopic: w.Relay.DeadLetterTopic, Kafka: w.Kafka, KafkaOpts: w.KafkaOpts,
		IsLeader: w.activity.isLeader, IsStandby: w.activity.isStandby, UnstoredIgnored: w.memory.Ignored.Unstored, Streamed: w.modes.streamed,
		CopyPool: w.member.Queries, RetentionPool: w.member.Retention, Registry: w.Registry, Log: w.Log,
	}
	if t := w.member.Pooled; t != nil {
		o.Pooled = &maintenance.Pooled{Copying: t.Pool().Copying, HasNewDeadLetters: watchDeadLetters(w.activity, w.deps.DeadLetters)}
	}

	if !w.outbox.Shard.First() {
		o.DeadLetterTopic = ""
		o.IsLeader = func() bool { return false }
	}
	return maintenance.New(o)
}
