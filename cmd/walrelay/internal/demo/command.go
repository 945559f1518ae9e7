package demo

import (
	"errors"
	"io"
	"log/slog"
	"os"
	"os/signal"
	"syscall"
	"time"

	"github.com/spf13/cobra"

	"walrelay/cmd/walrelay/internal/cli"
	"walrelay/cmd/walrelay/internal/process"
	"walrelay/config"
	"walrelay/runner"
)

type options struct {
	rate     float64       // events per second of the order service; 0 runs the SQL of in instead
	duration time.Duration // 0: until the context ends
	version  string
	in       io.Reader
	out, log io.Writer
}

func Command(version string) *cobra.Command {
	o := options{version: version}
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
can overtake OrderCreated. The last example above keeps the events of an aggregate in order.

PostgreSQL is taken from PATH or the usual directories, or else downloaded once into a cache. The
relay, router and log settings apply.`,
		Example: `  walrelay demo
  walrelay demo --rate 0
  walrelay demo --rate 200 --for 30s
  ROUTER_TOPIC='{service}.{aggregate}' walrelay demo`,
		Args: cli.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if !(o.rate >= 0 && o.rate <= 10_000) { // NaN too
				return cli.Usagef("--rate must be from 0 to 10000 events per second")
			}

			signal.Ignore(syscall.SIGTTIN) // as a background job, fail to read the terminal instead of being suspended
			ctx, stop := cli.StopOnSignals(cmd.Context(), slog.New(slog.DiscardHandler), func() { os.Exit(cli.ExitFailure) })
			defer stop()

			o.in = cmd.InOrStdin()
			o.out = cmd.OutOrStdout()
			o.log = cmd.ErrOrStderr()
			return validateAndRun(ctx, o)
		},
	}

	cmd.Flags().Float64Var(&o.rate, "rate", 5, "events per second that the order service writes; 0 for only your own")
	cmd.Flags().DurationVar(&o.duration, "for", 0, "stop after this duration (default: run until Ctrl-C)")
	return cmd
}

// newProcess creates the relay. If the default HTTP port is in use, it picks a free one.
func newProcess(cfg config.Config, o runner.Options) (*process.Process, error) {
	p, err := process.NewSingle(cfg, o)
	if errors.Is(err, syscall.EADDRINUSE) && os.Getenv("HTTP_ADDR") == "" {
		cfg.HTTP.Addr = "127.0.0.1:0"
		return process.NewSingle(cfg, o)
	}
	return p, err
}
