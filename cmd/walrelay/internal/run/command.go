package main

import (
	"context"
	"log/slog"
	"os"
	"runtime"
	"strings"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/collectors"
	"github.com/spf13/cobra"
	"golang.org/x/sync/errgroup"

	"walrelay/cmd/walrelay/internal/cli"
	"walrelay/config"
	"walrelay/delivery"
	"walrelay/relay"
	"walrelay/runner/http"
)

func runCommand() *cobra.Command {
	return &cobra.Command{
		Use:         "run",
		Short:       "Run the relay until SIGTERM or SIGINT",
		Annotations: cli.ActsOn(cli.AllPipelines),
		Long: `Publishes committed outbox rows until SIGTERM or SIGINT. A stream that has almost caught up then
reads on for up to 3 seconds, and can publish further events. The relay waits up to
RELAY_SHUTDOWN_TIMEOUT for Kafka to acknowledge in-flight records, confirms them and exits. A second
signal ends the wait. Unconfirmed events are redelivered after the next start, so even kill -9 causes
duplicates at worst, never loss.

HTTP_ADDR serves / (status page), /metrics, /healthz (liveness) and /readyz (readiness).
"walrelay config" lists all settings. With RELAY_PIPELINES or OUTBOX_TABLES, one process publishes
several outboxes, and replicas divide them evenly.

A process with a single relay uses half of the CPUs unless GOMAXPROCS is set.

SIGUSR1 raises log verbosity and SIGUSR2 lowers it (error, warn, info, debug), starting at LOG_LEVEL.`,
		Example: `  DATABASE_URL=postgres://walrelay@db:5432/shop KAFKA_BROKERS=kafka:9092 walrelay run
  DATABASE_URL_FILE=/run/secrets/database_url KAFKA_BROKERS=kafka:9092 LOG_FORMAT=json walrelay run`,
		Args: cli.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			all, warnings, err := config.LoadAll(os.Environ())
			if err != nil {
				return err
			}

			cfg := all[0].Config // for the process-wide settings
			cmd.Root().SetErr(cli.NewLogQueue(cmd.ErrOrStderr(), cfg.Log.Format))
			log, level := cli.NewAdjustableLogger(cfg.Log, cmd.ErrOrStderr())
			slog.SetDefault(log) // for libraries that use the default logger

			for _, w := range warnings {
				log.Warn(w)
			}

			if config.Single(all) {
				limitProcessors()
			}

			p, err := newProcessFor(cmd.Context(), all, log)
			if err != nil {
				return err
			}

			p.level = level
			for _, each := range all {
				log := log
				cfg := each.Config
				if each.Name != "" {
					log = log.With("pipeline", each.Name)
				}
				log.Info("starting", "version", cli.BuildVersion(), "database", cfg.Database.Redacted(), "table", tablesOf(cfg),
					"brokers", strings.Join(cfg.Kafka.Brokers, ","), "http", p.Address())
			}

			ctx, stop := cli.StopOnSignals(cmd.Context(), log, p.relay.Abort)
			defer stop()
			defer cli.AdjustOnSignals(log, level)()

			if err := p.Run(ctx); err != nil {
				return err
			}

			log.Info("stopped")
			return nil
		},
	}
}

// limitProcessors uses half of the CPUs unless GOMAXPROCS is set. This leaves room for servers on
// the same host and avoids cross-CPU wake-ups, which cost a fifth of the relay's CPU time at a few
// hundred events per second.
func limitProcessors() {
	if os.Getenv("GOMAXPROCS") == "" {
		runtime.GOMAXPROCS(max(1, runtime.GOMAXPROCS(0)/2))
	}
}

// runnable is a single relay or a group of pipelines.
type runnable interface {
	Run(context.Context) error
	Abort()
	Ready() error
}

// process is a runnable with its HTTP server.
type process struct {
	relay     runnable
	monitored *relay.Relay   // nil without monitoring, and for a group, which monitors its own relays
	http      *http.Server   // nil if HTTP_ADDR=off
	level     *slog.LevelVar // nil if the log level is fixed
}

// newProcess creates the relay and binds the HTTP port. trace may be nil. relay.New does not
// connect, so its errors are reported as configuration problems.
func newProcess(cfg config.Config, log *slog.Logger, trace delivery.Trace) (*process, error) {
	reg := processRegistry()
	o := cfg.RelayOptions()
	o.Registry = reg
	o.Log = log
	o.Trace = trace
	o.Member.OwnMonitoring = true

	// trace is set only by "walrelay compare", whose temporary table needs no state or dead letters.
	o.Temporary = trace != nil
	r, err := relay.New(o)
	if err != nil {
		return nil, config.Problems{err}
	}

	p := &process{relay: r}
	if cfg.HTTP.Addr != config.HTTPOff && trace == nil { // monitoring queries would distort a trace
		p.monitored = r
	}

	report := p.reporter(config.Pipeline{Config: cfg}, r.Status)
	return p, p.listen(cfg.HTTP, http.Options{Metrics: reg, Ready: r.Ready, Status: func() any { return report() }})
}

func (p *process) listen(cfg config.HTTP, o http.Options) error {
	if cfg.Addr == config.HTTPOff {
		return nil
	}
	p.http = http.New(cfg, o)
	return p.http.Listen()
}

func processRegistry() *prometheus.Registry {
	reg := prometheus.NewRegistry()
	reg.MustRegister(collectors.NewGoCollector(), collectors.NewProcessCollector(collectors.ProcessCollectorOpts{}), buildInfo())
	return reg
}

func buildInfo() prometheus.Collector {
	return prometheus.NewGaugeFunc(prometheus.GaugeOpts{
		Name: "walrelay_build_info", Help: "Always 1, with the program's version as a label.",
		ConstLabels: prometheus.Labels{"version": cli.BuildVersion()},
	}, func() float64 { return 1 })
}

// Address returns the HTTP listen address, or "off".
func (p *process) Address() string {
	if p.http == nil {
		return config.HTTPOff
	}
	return p.http.Addr().String()
}

// Run runs the relay and the HTTP server. The server stops last, so metrics and readiness stay
// available during shutdown. If the server fails, the relay shuts down gracefully.
func (p *process) Run(ctx context.Context) error {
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
func (p *process) Ready() error { return p.relay.Ready() }
