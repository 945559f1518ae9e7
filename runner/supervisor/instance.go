package supervisor

import (
	"context"
	"strconv"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"walrelay/delivery"
	"walrelay/relay"
	"walrelay/relay/control"
)

// panicTimeout is how long a relay may take to stop after a panic. If the panic left a mutex
// locked, the relay would hold its advisory lock forever, so the process crashes after all.
const panicTimeout = time.Minute

// instance is one run of a relay. A restart or a handover replaces it, which resets the counters.
type instance struct {
	relay    relay.Supervised // nil for the health entry of a watcher
	registry *prometheus.Registry

	assigned chan struct{} // closed by assign
	assign   func()
	revoked  context.Context // cancelled by revoke when another replica has the assignment
	revoke   context.CancelFunc
	panicked context.Context // its cause is the panic
}

func (p *Pipeline) labels() prometheus.Labels {
	labels := prometheus.Labels{}
	if p.Settings.Name != "" {
		labels["pipeline"] = p.Settings.Name
	}
	if p.Settings.Shard != 0 {
		labels["shard"] = strconv.Itoa(p.Settings.Shard)
	}
	return labels
}

// newRegistry returns a registry, and a registerer that adds the labels of p.
func (p *Pipeline) newRegistry() (*prometheus.Registry, prometheus.Registerer) {
	registry := prometheus.NewRegistry()
	labelled := prometheus.WrapRegistererWith(p.labels(), registry)
	labelled.MustRegister(prometheus.NewGaugeFunc(prometheus.GaugeOpts{
		Name: "walrelay_pipeline_failed", Help: "1 if the pipeline could not start or has stopped with an error, until it recovers.",
	}, func() float64 { return delivery.Bit(p.failure.Load() != nil) }))
	return registry, labelled
}

func (p *Pipeline) newInstance() (err error) {
	panicked, onPanic := context.WithCancelCause(context.Background())
	in := &instance{assigned: make(chan struct{}), panicked: panicked}
	in.assign = sync.OnceFunc(func() { close(in.assigned) })
	in.revoked, in.revoke = context.WithCancel(context.Background())

	previous := p.current.Load()
	if previous != nil && previous.active() {
		in.assign()
	}

	o := p.Settings.RelayOptions()
	o.Log = p.log
	o.Relay.MemoryLimit = p.group.memory
	o.Kafka.TopicCounter = p.group.limiter
	in.registry, o.Registry = p.newRegistry()
	o.Internal = control.Options{Assigned: in.assigned, Queries: p.db.queries, Retention: p.db.retention, OnPanic: func(err error, stack []byte) {
		onPanic(err)
		in.relay.Abort()
		p.log.Error("relay panicked", "error", err, "stack", string(stack))
	}}
	o.Internal.MemoryShares = p.group.shares
	o.Internal.Program = Program(p.Settings.Name)
	o.Internal.Pooled = p.pooled
	o.Internal.OwnMonitoring = true
	o.Internal.Memory = &p.seen

	if previous != nil && p.pool != nil && p.failure.Load() == nil { // a handover of many tables needs no new verification
		done, problem := previous.relay.Verification()
		o.Internal.Verified = done && problem == nil
	}
	if p.Settings.TableOID != 0 {
		o.Internal.TableOID = p.Settings.TableOID
		o.Internal.TableRemoved = p.tableRemoved
	}

	in.relay.Relay, err = relay.New(o)
	if err == nil {
		p.current.Store(in)
	}

	return err
}

// active reports whether the relay has been told to publish.
func (in *instance) active() bool { return closed(in.assigned) && in.revoked.Err() == nil }

// run runs the relay until it fails, panics, loses its assignment, or ctx is cancelled.
func (in *instance) run(ctx context.Context) error {
	ctx, stop := context.WithCancel(ctx)
	defer stop()

	stopped := make(chan struct{})
	defer close(stopped)
	defer context.AfterFunc(in.revoked, stop)()
	defer context.AfterFunc(in.panicked, func() {
		stop()
		select {
		case <-stopped:
		case <-time.After(panicTimeout):
			panic(context.Cause(in.panicked))
		}
	})()

	err := in.relay.Run(ctx)
	if in.panicked.Err() != nil {
		return context.Cause(in.panicked)
	}

	return err
}

func (in *instance) startMonitor() (stop func()) {
	ctx, cancel := context.WithCancel(context.Background())
	var wg sync.WaitGroup
	wg.Go(func() { in.relay.Monitor(ctx) })
	return func() { cancel(); wg.Wait() }
}
