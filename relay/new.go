package relay

import (
	"cmp"
	"errors"
	"fmt"
	"log/slog"

	"github.com/prometheus/client_golang/prometheus"

	"walrelay/internal/logonce"
	"walrelay/postgres"
	"walrelay/postgres/setup"
	"walrelay/postgres/shard"
	"walrelay/postgres/slot"
	"walrelay/postgres/table"
	"walrelay/relay/admission"
	"walrelay/relay/monitor"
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

	var monitorInto prometheus.Registerer
	if !o.Internal.OwnMonitoring {
		monitorInto = o.Registry
	}
	if o.Registry == nil {
		o.Registry = prometheus.NewRegistry()
	}

	metrics := newMetrics(o.Registry)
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
	auth := new(authGrace)
	outbox.Database.AfterConnect = auth.connected

	w := wiring{Options: o, outbox: outbox, routes: routes, metrics: metrics, auth: auth}
	if err := w.buildDelivery(); err != nil {
		return nil, err
	}
	w.buildSources()
	w.buildStandby()

	checkClient.Do(func() { warnOfUntestedClient(o.Log, dependencies()) })
	return w.buildRelay(monitorInto), nil
}

// followPrimary keeps the connections on the writable server. A supervisor probes for all its relays.
func (o Options) followPrimary(outbox *table.Outbox) {
	if shared := o.Internal.Queries; shared != nil {
		shared.FollowWith(outbox.Database)
	} else {
		postgres.FollowPrimary(outbox.Database, cmp.Or(o.Log, slog.Default()))
	}
}

// withoutOwnTables turns off the shards, the dead letters and the reconciliation scan.
func (o Options) withoutOwnTables() Options {
	o.Shard = 0
	o.Relay.Shards = 1
	o.Relay.OnPoison = Halt
	o.Relay.DeadLetterTopic = ""
	o.Relay.SweepInterval = 0
	return o
}

// setup returns the settings of the relay's shard.
func (o Options) setup() (settings setup.Settings, err error) {
	settings = Admin(o).Setup()
	settings.Shard, err = o.shardID()
	return settings, err
}

// shardID returns the part of the table that the relay publishes.
func (o Options) shardID() (shard.ID, error) {
	switch count := o.Relay.Shards; {
	case count <= 1 && o.Shard == 0:
		return shard.ID{}, nil
	case count <= 1 || o.Shard < 1 || o.Shard > count:
		return shard.ID{}, fmt.Errorf("shard %d is invalid with RELAY_SHARDS=%d: "+
			"create one relay for each Options.Shard from 1 to the count, or leave it 0 without shards", o.Shard, count)
	}
	return shard.ID{Index: o.Shard, Count: o.Relay.Shards}, nil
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
