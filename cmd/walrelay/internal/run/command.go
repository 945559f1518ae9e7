// Package run implements walrelay run, which runs a relay of package runner until a signal stops it.
package run

import (
	"log/slog"
	"os"
	"runtime"
	"strings"

	"github.com/spf13/cobra"

	"walrelay/cmd/walrelay/internal/cli"
	"walrelay/cmd/walrelay/internal/process"
	"walrelay/config"
	"walrelay/runner"
	"walrelay/runner/control"
)

func Command(version string) *cobra.Command {
	return &cobra.Command{
		Use:         "run",
		Short:       "Run the relay until SIGTERM or SIGINT",
		Annotations: cli.ActsOn(cli.AllPipelines),
		Long: `Publishes committed outbox rows until SIGTERM or SIGINT.

After the signal, a stream that has almost caught up reads on for up to 3 seconds, and can publish
further events. The relay waits up to RELAY_SHUTDOWN_TIMEOUT for Kafka to acknowledge in-flight
records, confirms them and exits. A second signal ends the wait. Unconfirmed events are redelivered
after the next start, so even kill -9 causes duplicates at worst, never loss.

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

			internal := control.Options{LogLevel: level, Selection: cli.SelectedPipeline(cmd.Context())}
			p, err := process.New(all, runner.Options{Log: log, Version: version, Internal: internal})
			if err != nil {
				return err
			}

			for _, each := range all {
				log := log
				cfg := each.Config
				if each.Name != "" {
					log = log.With("pipeline", each.Name)
				}
				log.Info("starting", "version", version, "database", cfg.Database.Redacted(), "table", cli.TablesOf(cfg),
					"brokers", strings.Join(cfg.Kafka.Brokers, ","), "http", p.Address())
			}

			ctx, stop := cli.StopOnSignals(cmd.Context(), log, p.Abort)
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
