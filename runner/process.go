// Package runner runs a walrelay process: one relay or a group of them, with the HTTP routes for metrics, probes and
// status. Users may not rely on it.
package runner

import (
	"context"
	"log/slog"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/collectors"
	"golang.org/x/sync/errgroup"

	"walrelay/config"
	"walrelay/delivery"
	"walrelay/relay"
	"walrelay/runner/http"
	"walrelay/runner/memory"
	"walrelay/runner/supervisor"
)

// Options are the properties of a process that its settings do not determine.
type Options struct {
	Log      *slog.Logger
	LogLevel *slog.LevelVar // the level that the status reports; nil if it is fixed
	Version  string         // for the status and the metric walrelay_build_info
	Pipeline string         // selects the pipelines to run, as --pipeline does; empty for all
	Trace    delivery.Trace // only for the single relay of walrelay compare
}

// runnable is a single relay or a group of pipelines.
type runnable interface {
	Run(context.Context) error
	Abort()
	Ready() error
}

// Process is one relay or a group of them, with an HTTP server.
type Process struct {
	options   Options
	relay     runnable
	monitored *relay.Relay // nil without monitoring, and for a group, which monitors its own relays
	http      *http.Server // nil if HTTP_ADDR=off
}

// New creates the process for the result of config.LoadAll, and binds the HTTP port. It adjusts Go's memory limit to
// the relays. It does not connect, so the errors of a relay are reported as configuration problems.
func New(all []config.Pipeline, o Options) (*Process, error) {
	limiter := memory.NewLimiter(all[0], o.Log)
	limiter.Resize(config.UsageOf(all))

	if config.Single(all) {
		cfg := all[0].Config
		cfg.Kafka.TopicCounter = limiter
		return NewSingle(cfg, o)
	}

	g, err := supervisor.NewGroup(all, o.Pipeline, o.Log, limiter)
	if err != nil {
		return nil, config.Problems{err}
	}

	p := &Process{options: o, relay: g}
	return p, p.listen(all[0].Config.HTTP, p.groupRoutes(g, all))
}

// NewSingle is like New for exactly one relay, and leaves the memory limit to the caller.
func NewSingle(cfg config.Config, o Options) (*Process, error) {
	p := &Process{options: o}
	reg := p.newRegistry()

	options := cfg.RelayOptions()
	options.Registry = reg
	options.Log = o.Log
	options.Internal.Trace = o.Trace
	options.Internal.OwnMonitoring = true
	options.Internal.Temporary = o.Trace != nil // the table of walrelay compare needs no state or dead letters

	r, err := relay.New(options)
	if err != nil {
		return nil, config.Problems{err}
	}

	p.relay = r
	if cfg.HTTP.Addr != config.HTTPOff && o.Trace == nil { // monitoring queries would distort a trace
		p.monitored = r
	}

	return p, p.listen(cfg.HTTP, http.Options{Metrics: reg, Ready: r.Ready, Status: p.reporter(config.Pipeline{Config: cfg}, r.Status)})
}

func (p *Process) listen(cfg config.HTTP, o http.Options) error {
	if cfg.Addr == config.HTTPOff {
		return nil
	}
	p.http = http.New(cfg, o)
	return p.http.Listen()
}

func (p *Process) newRegistry() *prometheus.Registry {
	reg := prometheus.NewRegistry()
	reg.MustRegister(collectors.NewGoCollector(), collectors.NewProcessCollector(collectors.ProcessCollectorOpts{}), buildInfo(p.options.Version))
	return reg
}

func buildInfo(version string) prometheus.Collector {
	return prometheus.NewGaugeFunc(prometheus.GaugeOpts{
		Name: "walrelay_build_info", Help: "Always 1, with the program's version as a label.",
		ConstLabels: prometheus.Labels{"version": version},
	}, func() float64 { return 1 })
}

// Address returns the HTTP listen address, or "off".
func (p *Process) Address() string {
	if p.http == nil {
		return config.HTTPOff
	}
	return p.http.Addr().String()
}

// Run runs the relay and the HTTP server. The server stops last, so metrics and readiness stay
// available during shutdown. If the server fails, the relay shuts down gracefully.
func (p *Process) Run(ctx context.Context) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()

	serving, endServing := context.WithCancel(context.WithoutCancel(ctx))
	var group errgroup.Group
	if p.http != nil {
		group.Go(func() error {
			defer cancel()
			return p.http.Run(serving)
		})
	}

	if p.monitored != nil {
		group.Go(func() error { p.monitored.Monitor(serving); return nil })
	}

	group.Go(func() error {
		defer endServing()
		return p.relay.Run(ctx)
	})

	return group.Wait()
}

// Ready returns nil if the relay is ready, or the reason why it is not.
func (p *Process) Ready() error { return p.relay.Ready() }

// Abort ends the wait for in-flight records, so that Run returns.
func (p *Process) Abort() { p.relay.Abort() }
