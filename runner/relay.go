package runner

import (
	"cmp"
	"context"
	"log/slog"
	nethttp "net/http"
	"sync"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/collectors"

	"walrelay/config"
	"walrelay/relay"
	"walrelay/runner/http"
	"walrelay/runner/supervisor"
)

// runnable is a single relay or a group of pipelines.
type runnable interface {
	Run(context.Context) error
	Abort()
	Ready() error
}

// Relay publishes the outboxes of its options: one table, or all shards, pipelines and tenants.
type Relay struct {
	options   Options
	relay     runnable
	monitored *relay.Relay // nil without monitoring, and for a group, which monitors its own relays
	handler   nethttp.Handler
}

// New creates a relay. It opens no connection and no port, so an error is one of the settings.
func New(o Options) (*Relay, error) {
	all := o.Internal.Pipelines
	if len(all) == 0 {
		return nil, errNoSettings
	}

	o.Log = cmp.Or(o.Log, slog.Default())
	if o.Internal.Single || config.Single(all) {
		return newSingle(all[0].Config, o)
	}

	g, err := supervisor.NewGroup(all, o.Internal.Selection, o.Log, o.Internal.Limiter)
	if err != nil {
		return nil, config.Problems{err}
	}

	p := &Relay{options: o, relay: g}
	p.handler = http.Handler(p.groupRoutes(g, all))
	return p, nil
}

func newSingle(cfg config.Config, o Options) (*Relay, error) {
	p := &Relay{options: o}
	reg := p.newRegistry()
	trace := o.Internal.Trace

	options := cfg.RelayOptions()
	options.Registry = reg
	options.Log = o.Log
	options.Kafka.TopicCounter = o.Internal.Limiter
	options.Internal.Trace = trace
	options.Internal.OwnMonitoring = true
	options.Internal.NoOwnTables = trace != nil // the table of walrelay compare needs no state or dead letters

	r, err := relay.New(options)
	if err != nil {
		return nil, config.Problems{err}
	}

	p.relay = r
	needsSamples := cfg.HTTP.Addr != config.HTTPOff || cfg.Relay.Retention > 0 // they find the ignored rows that retention must keep
	if needsSamples && trace == nil {                                          // monitoring queries would distort a trace
		p.monitored = r
	}

	p.handler = http.Handler(http.Options{Metrics: reg, Ready: r.Ready, Status: p.reporter(config.Pipeline{Config: cfg}, r.Status)})
	return p, nil
}

func (r *Relay) newRegistry() *prometheus.Registry {
	reg := prometheus.NewRegistry()
	reg.MustRegister(collectors.NewGoCollector(), collectors.NewProcessCollector(collectors.ProcessCollectorOpts{}), buildInfo(r.options.Version))
	return reg
}

func buildInfo(version string) prometheus.Collector {
	return prometheus.NewGaugeFunc(prometheus.GaugeOpts{
		Name: "walrelay_build_info", Help: "Always 1, with the program's version as a label.",
		ConstLabels: prometheus.Labels{"version": version},
	}, func() float64 { return 1 })
}

// Handler serves the status page at /, and /status, /status.json, /metrics, /healthz, /readyz and /readyz/replica. It has
// no authentication. It also works below a prefix, with [net/http.StripPrefix].
func (r *Relay) Handler() nethttp.Handler { return r.handler }

// Run publishes until ctx is cancelled, and then waits for the events in flight. Call it once. It retries transient
// errors, and restarts a failed shard, pipeline or tenant. After it has returned, nothing is published.
func (r *Relay) Run(ctx context.Context) error {
	var wg sync.WaitGroup
	defer wg.Wait()

	monitoring, stop := context.WithCancel(context.WithoutCancel(ctx)) // the metrics stay current during shutdown
	defer stop()
	if r.monitored != nil {
		wg.Go(func() { r.monitored.Monitor(monitoring) })
	}

	return r.relay.Run(ctx)
}

// Ready returns nil if the relay is ready, or the reason why it is not.
func (r *Relay) Ready() error { return r.relay.Ready() }

// Abort ends the wait for the events in flight, so that Run returns. Unconfirmed events are redelivered after the next start.
func (r *Relay) Abort() { r.relay.Abort() }
