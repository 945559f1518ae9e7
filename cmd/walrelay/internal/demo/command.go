package main

import (
	"errors"
	"log/slog"
	"os"
	"os/signal"
	"syscall"
	"time"

	"github.com/spf13/cobra"

	"walrelay/cmd/walrelay/internal/cli"
	"walrelay/cmd/walrelay/internal/demo"
	"walrelay/config"
	"walrelay/runner/memory"
)

func demoCommand() *cobra.Command {
	var rate float64
	var duration time.Duration
	cmd := &cobra.Command{
		Use:         "demo",
		Short:       "Run a local demo with PostgreSQL, a broker, a producer, the relay and a consumer",
		Annotations: cli.ActsOn(cli.NoPipeline),
		Long: `Starts a temporary PostgreSQL server, an embedded Kafka broker, a small order service and the relay.
It prints each consumed event with its latency from commit, and a summary on Ctrl-C or after --for.
All data is removed on exit.

You can write your own events to the DATABASE_URL that it prints. It shows each of their records with
its key, value and headers, and each dead letter with the reason. With --rate 0, the order service
does not run, and the demo executes the SQL statements that you paste or pipe into it.

By default each event type has its own topic. Kafka keeps no order between topics, so OrderConfirmed
can overtake OrderCreated. The last example keeps the events of an aggregate in order.

PostgreSQL is taken from PATH or the usual directories, or else downloaded once into a cache. The
relay, router and log settings apply.`,
		Example: `  walrelay demo
  walrelay demo --rate 0
  walrelay demo --rate 200 --for 30s
  ROUTER_TOPIC='{service}.{aggregate}' walrelay demo`,
		Args: cli.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if !(rate >= 0 && rate <= 10_000) { // NaN too
				return &cli.UsageError{Err: errors.New("--rate must be from 0 to 10000 events per second")}
			}

			signal.Ignore(syscall.SIGTTIN) // as a background job, fail to read the terminal instead of being suspended
			stderr := cmd.ErrOrStderr()
			stdout := cmd.OutOrStdout()
			ctx, stop := cli.StopOnSignals(cmd.Context(), slog.New(slog.DiscardHandler), func() { os.Exit(cli.ExitFailure) })
			defer stop()

			return demo.Run(ctx, demo.Options{
				Rate: rate, For: duration, In: cmd.InOrStdin(), Out: stdout, Colour: demo.Terminal(stdout), Environ: os.Environ(),
				Log:   func(l config.Log) *slog.Logger { return cli.NewLogger(l, stderr) },
				Start: startDemo,
			})
		},
	}

	cmd.Flags().Float64Var(&rate, "rate", 5, "events per second that the order service writes; 0 for only your own")
	cmd.Flags().DurationVar(&duration, "for", 0, "stop after this duration (default: run until Ctrl-C)")
	return cmd
}

// startDemo creates the relay. If the default HTTP port is in use, it picks a free one.
func startDemo(cfg config.Config, log *slog.Logger) (demo.Relay, error) {
	memory.SetLimit(cfg.Relay.MemoryLimit)
	p, err := newProcess(cfg, log, nil)
	if errors.Is(err, syscall.EADDRINUSE) && os.Getenv("HTTP_ADDR") == "" {
		cfg.HTTP.Addr = "127.0.0.1:0"
		p, err = newProcess(cfg, log, nil)
	}
	if err != nil {
		return nil, err
	}
	return p, nil
}
