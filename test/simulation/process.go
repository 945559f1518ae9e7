package simulation

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"github.com/caarlos0/env/v11"
	"github.com/prometheus/client_golang/prometheus"
	"github.com/twmb/franz-go/pkg/kgo"

	"walrelay/checkpoint"
	"walrelay/postgres"
	"walrelay/postgres/shard"
	"walrelay/relay"
)

// process is one run of a relay, with its own host address.
type process struct {
	n             int // sequence number within the scenario
	host          string
	relay         *relay.Relay
	options       relay.Options
	metrics       *prometheus.Registry
	pool          *tablePool // nil unless the table is pooled
	shard         shard.ID
	mode          relay.Mode
	after         checkpoint.AfterPublish
	stop          context.CancelFunc // SIGTERM
	names         names
	settings      Settings
	routing       *routing
	produced      []*attempt // since a Kafka client was last closed; guarded by ledger.mu
	endTxns       int        // responses to EndTxn that its Kafka clients have read; guarded by ledger.mu
	refused       time.Time  // when a broker last refused its checkpoint record; guarded by ledger.mu
	started       time.Time
	ended         time.Time // set before it joins world.exited
	killed        atomic.Bool
	aborted       atomic.Bool  // a second SIGTERM was sent
	stopped       atomic.Bool  // a SIGTERM was sent
	last          atomic.Bool  // the SIGTERM that ends the scenario was sent, which does not set stopped
	stopRequested atomic.Int64 // time of the first SIGTERM, since the scenario started
	down          atomic.Int64
	suspension    atomic.Int64 // how long the process will stand still when it next reads an event
	w             *world
}

// closeTime is how long a stopping relay may take to close its connections.
const closeTime = 2 * time.Second

// deadLetters reports whether the process stores unpublishable rows instead of halting.
func (p *process) deadLetters() bool { return p.w.plan.Setup.DeadLetters && !p.settings.halts() }

// stopTime is the time since the first SIGTERM.
func (p *process) stopTime() time.Duration {
	return time.Since(bubbleStart) - time.Duration(p.stopRequested.Load())
}

// run returns the error with which the process exits.
func (p *process) run(ctx context.Context) error {
	if p.pool != nil {
		return p.runPooled(ctx)
	}
	return p.relay.Run(ctx)
}

// finalStop sends the SIGTERM that ends the scenario.
func (p *process) finalStop() {
	p.last.Store(true)
	p.stop()
}

// kill simulates SIGKILL by cutting the process off from the network before aborting it.
func (p *process) kill() {
	p.killed.Store(true)
	p.w.ban(p.host)
	p.stop()
	p.relay.Abort()
}

// replica supervises successive relay processes.
type replica struct {
	n   int
	w   *world
	mu  sync.Mutex
	now *process // nil while none runs
}

// run restarts the relay until ctx ends, applying the fix that each exit error requests.
func (r *replica) run(ctx context.Context) {
	for ctx.Err() == nil {
		p, runCtx, err := r.launch()
		if err != nil {
			r.w.violate(NothingRuns, "a relay could not be created: %v", err)
			return
		}

		stop := context.AfterFunc(ctx, p.finalStop)
		err = p.run(runCtx)
		r.clear()
		r.w.mu.Lock()
		p.ended = time.Now()
		r.w.exited = append(r.w.exited, p)
		r.w.mu.Unlock()
		r.w.log.add(fmt.Appendf(nil, "[%d] t=%.3fs ended: %v\n", p.n, time.Since(bubbleStart).Seconds(), err))
		stop()
		p.stop()
		if p.stopRequested.Load() != 0 && !p.killed.Load() && p.stopTime() > p.settings.shutdownTimeout()+closeTime {
			r.w.violate(Progress, "relay %d took %v to stop", p.n, p.stopTime())
		}
		r.w.checkMemory(p, p.relay.Status())

		down := time.Duration(p.down.Load())
		if !p.killed.Load() {
			r.w.checkExit(p, err)
			if ctx.Err() == nil || !p.stopped.Load() { // it may have failed by itself just before the scenario ended
				down = max(down, r.w.operate(ctx, p, err))
			}
		}
		sleep(ctx, max(down, time.Second))
	}
}

// launch holds the lock while the new process reads its settings. A step that changes them at the same instant would
// otherwise find no process to restart.
func (r *replica) launch() (_ *process, ctx context.Context, err error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.now, ctx, err = r.w.launch(r.n)
	return r.now, ctx, err
}

func (r *replica) clear() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.now = nil
}

func (r *replica) process() *process {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.now
}

// processOn returns the relay that has run on the host, or nil.
func (w *world) processOn(host string) *process {
	p, _ := w.hosts.Load(host)
	found, _ := p.(*process)
	return found
}

// launch creates a relay on a separate simulated host.
func (w *world) launch(replica int) (*process, context.Context, error) {
	w.mu.Lock()
	w.processes++
	p := &process{n: w.processes, w: w, started: time.Now(), names: *w.names.Load(), host: fmt.Sprintf("10.1.%d.%d", w.processes/250, 1+w.processes%250)}
	w.mu.Unlock()

	setup := w.currentSetup()
	p.mode = setup.mode(w.plan.Seed, p.n)
	p.after = setup.After
	p.shard = w.shards()[replica%len(w.shards())]
	w.hosts.Store(p.host, p)

	o := relay.Options{
		Database: "postgres://relay@" + postgresAddress + "/app?sslmode=disable",
		Log:      slog.New(slog.NewTextHandler(&prefixed{to: w.log, prefix: fmt.Sprintf("[%d] ", p.n)}, &slog.HandlerOptions{ReplaceAttr: shortTime})),
		Dial:     postgres.DialFunc(w.postgresNet.From(p.host)),
		KafkaOpts: []kgo.Opt{
			kgo.Dialer(w.kafkaNet.From(p.host)),
			kgo.WithHooks(hook{l: w.ledger, process: p}),
		},
	}

	p.settings = *w.settings.Load()
	if w.haltWithdrawn.Load() {
		p.settings = p.settings.with(Settings{"RELAY_ON_POISON": ""})
	}

	p.routing = newRouting(setup, p.settings)
	settings := p.settings.with(setup.environment(p.mode, p.names))
	if w.backlogConfirmed.Load() {
		settings["RELAY_EXISTING_ROWS"] = string(relay.PublishRows)
	}
	if err := parse(settings, &o.Outbox, &o.Replication, &o.Polling, &o.Router, &o.Kafka, &o.Relay); err != nil {
		return nil, nil, err
	}
	o.Relay.Accept = guardedVariables // a scenario changes them on purpose
	if setup.Shards > 1 {
		o.Shard = 1 + replica%setup.Shards
	}

	var err error
	if how := setup.pooling(w.plan.Seed, p.n); how != NoPool {
		o.Internal, err = p.joinPool(o, how)
		if err != nil {
			return nil, nil, err
		}
	}

	o.Internal.Trace = hook{l: w.ledger, process: p}
	o.Internal.SettleRows = setup.Settle
	o.Internal.MinRangeRows = setup.RangeRows
	p.options = o
	p.metrics = prometheus.NewRegistry()
	o.Registry = p.metrics
	o.Internal.OwnMonitoring = true // pgfake cannot answer the monitor
	p.relay, err = relay.New(o)
	if err != nil {
		return nil, nil, err
	}
	ctx, cancel := context.WithCancel(context.Background())
	p.stop = cancel
	return p, ctx, nil
}

// parse reads settings as the command does, from these variables alone.
func parse(settings map[string]string, into ...any) error {
	var errs []error
	for _, v := range into {
		errs = append(errs, env.ParseWithOptions(v, env.Options{Environment: settings}))
	}
	return errors.Join(errs...)
}

// sleep waits for d and reports whether ctx is still alive.
func sleep(ctx context.Context, d time.Duration) bool {
	t := time.NewTimer(d)
	defer t.Stop()
	select {
	case <-ctx.Done():
		return false
	case <-t.C:
		return true
	}
}
