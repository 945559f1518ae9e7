package compare

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"walrelay/cmd/walrelay/internal/cli"
	"walrelay/cmd/walrelay/internal/printer"
	"walrelay/cmd/walrelay/internal/process"
	"walrelay/cmd/walrelay/internal/progress"
	"walrelay/config"
	"walrelay/internal/localdev"
	"walrelay/internal/timing"
	"walrelay/runner"
	"walrelay/runner/control"
)

type compareFlags struct {
	demo       bool
	html, json string
	Options
}

func Command() *cobra.Command {
	var f compareFlags
	var names []string
	for _, m := range allModes() {
		names = append(names, m.Name)
	}

	cmd := &cobra.Command{
		Use:         "compare",
		Short:       "Compare the latency and cost of WAL mode and polling on your servers",
		Annotations: cli.ActsOn(cli.OneTable),
		Long: `Sends the same load through each mode (wal, polling+notify, polling). Reports the latency from commit
to consumer, its breakdown by pipeline stage, and the cost to the database and the relay.

The command creates a temporary table, slot and publication (walrelay_compare_…) and topics
(walrelay.compare.…), and drops them afterwards, even on Ctrl-C. Your outbox is not touched. Relay
settings such as POLLING_INTERVAL and KAFKA_LINGER apply to the relay under test.

The DATABASE_URL role needs CREATE on its current schema. The mode wal also needs CREATE on the
database and the REPLICATION attribute, and is skipped without them. If Kafka has ACLs, the user needs
Create, Write, Read, Describe and Delete on the topic prefix walrelay.compare. Before it creates
anything, the command prints the statements and commands that grant whatever is missing.

With --demo, the command starts its own temporary servers.`,
		Example: `  walrelay compare --demo --for 20s --html report.html
  DATABASE_URL=postgres://postgres@db/shop KAFKA_BROKERS=kafka:9092 walrelay compare --rate 500
  walrelay compare --modes wal,polling --per-tx 10 --json -`,
		Args: cli.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if err := f.check(names); err != nil {
				return &cli.UsageError{Err: err}
			}
			ctx, stop := cli.StopOnSignals(cmd.Context(), slog.New(slog.DiscardHandler), func() { os.Exit(cli.ExitFailure) }, cli.Hangup()...)
			defer stop()
			return f.run(ctx, cmd.OutOrStdout(), cmd.ErrOrStderr())
		},
	}

	cmd.Flags().BoolVar(&f.demo, "demo", false, "use a temporary PostgreSQL and an embedded broker")
	cmd.Flags().StringSliceVar(&f.Modes, "modes", names, "modes to measure, in this order")
	cmd.Flags().IntVar(&f.Rate, "rate", 200, "events per second")
	cmd.Flags().DurationVar(&f.For, "for", 20*time.Second, "length of each measurement")
	cmd.Flags().IntVar(&f.Payload, "payload", 300, "approximate payload size in bytes")
	cmd.Flags().IntVar(&f.PerTx, "per-tx", 1, "events per transaction")
	cmd.Flags().StringVar(&f.html, "html", "", "write an HTML report with charts to this `file`")
	cmd.Flags().StringVar(&f.json, "json", "", "write the report as JSON to this `file`, or to standard output for -")
	return cmd
}

func (f *compareFlags) check(names []string) error {
	for _, m := range f.Modes {
		if !slices.Contains(names, m) {
			return fmt.Errorf("--modes: unknown mode %q: use %s", m, strings.Join(names, ", "))
		}
	}

	switch {
	case len(f.Modes) == 0:
		return fmt.Errorf("--modes: specify at least one of %s", strings.Join(names, ", "))
	case f.Rate < 1 || f.Rate > 20_000:
		return errors.New("--rate must be between 1 and 20000 events per second")
	case f.For < time.Second || f.For > time.Hour:
		return errors.New("--for must be between 1s and 1h")
	case f.Payload < 0 || f.Payload > 900_000:
		return errors.New("--payload must be between 0 and 900000 bytes")
	case f.PerTx < 1 || f.PerTx > 1000 || f.PerTx > f.Rate:
		return errors.New("--per-tx must be between 1 and 1000, and at most --rate")
	}

	return f.checkFiles()
}

// checkFiles verifies that the reports can be written, before the measurements take minutes.
func (f *compareFlags) checkFiles() error {
	if f.html != "" {
		if err := checkWritable(f.html); err != nil {
			return fmt.Errorf("--html: cannot write %s: %w", f.html, err)
		}
	}
	if f.json == "" || f.json == "-" {
		return nil
	}

	if filepath.Clean(f.json) == filepath.Clean(f.html) {
		return errors.New("--html and --json must name different files")
	}
	if err := checkWritable(f.json); err != nil {
		return fmt.Errorf("--json: cannot write %s: %w", f.json, err)
	}
	return nil
}

// checkWritable leaves an existing file unchanged, and leaves no new one. Its error has no path.
func checkWritable(name string) error {
	info, err := os.Stat(name)
	isNew := errors.Is(err, fs.ErrNotExist)
	if err == nil && !info.Mode().IsRegular() && !info.IsDir() {
		return nil // closing a pipe would end its reader
	}

	var file *os.File
	if isNew {
		file, err = os.CreateTemp(filepath.Dir(name), ".walrelay-")
	} else {
		file, err = os.OpenFile(name, os.O_WRONLY, 0)
	}
	if err != nil {
		return cmp.Or(errors.Unwrap(err), err)
	}

	if isNew {
		return errors.Join(file.Close(), os.Remove(file.Name()))
	}
	return file.Close()
}

func (f *compareFlags) run(ctx context.Context, stdout, stderr io.Writer) (err error) {
	f.Line = progress.NewLine(stderr, printer.WantsColor(stderr))
	f.Environ = os.Environ()
	if !f.demo {
		return f.compare(ctx, stdout)
	}

	server, err := localdev.NewFromEnv(ctx, func(p localdev.Progress) { f.logf("%s", p) })
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, server.Close()) }()

	broker, err := localdev.StartBroker(localdev.BrokerOptions{})
	if err != nil {
		return err
	}
	defer broker.Close()

	f.Servers = fmt.Sprintf("PostgreSQL %d.%d and an embedded broker", server.Binaries().Major, server.Binaries().Minor)
	f.Environ = append(f.Environ, "DATABASE_URL_FILE=", "DATABASE_URL="+server.URL("postgres"), "KAFKA_BROKERS="+broker.Addr())
	f.logf("started %s (temporary)", f.Servers)
	return f.compare(ctx, stdout)
}

func (f *compareFlags) compare(ctx context.Context, stdout io.Writer) (err error) {
	// Validate the settings before creating anything. Each measurement sets its own mode.
	f.Config, _, err = config.Load(append(f.Environ, "RELAY_MODE=wal", "RELAY_AFTER_PUBLISH=mark"))
	if err != nil {
		return err
	}

	report, err := runModes(ctx, f.Options)
	f.Line.Clear()
	if err != nil {
		if ctx.Err() != nil {
			return errors.New("interrupted before the comparison finished")
		}
		return err
	}

	return f.write(report, stdout)
}

// write writes the report in the requested formats.
func (f *compareFlags) write(r *Report, stdout io.Writer) error {
	var errs []error
	switch f.json {
	case "":
		errs = append(errs, r.Text(stdout))
	case "-":
		errs = append(errs, r.JSON(stdout))
	default:
		errs = append(errs, toFile(f.json, r.JSON), r.Text(stdout))
	}

	if f.html != "" {
		err := toFile(f.html, r.HTML)
		if err == nil {
			f.logf("report: %s", f.html)
		}
		errs = append(errs, err)
	}

	return errors.Join(errs...)
}

func toFile(name string, write func(io.Writer) error) error {
	file, err := os.Create(name)
	if err != nil {
		return err
	}
	return errors.Join(write(file), file.Close())
}

const tracedName = "run-traced"

// TracedCommand returns the hidden command that compare runs as the relay under test.
func TracedCommand(version string) *cobra.Command {
	return &cobra.Command{
		Use: tracedName, Hidden: true, Args: cli.NoArgs,
		Short: "Run the relay with event tracing (used by compare)",
		Long:  "Runs the relay and writes event timestamps to file descriptor 3. Used internally by compare.",
		RunE: func(cmd *cobra.Command, _ []string) (err error) {
			cfg, _, err := config.Load(os.Environ())
			if err != nil {
				return err
			}

			pipe := os.NewFile(3, "trace")
			if pipe == nil {
				return errors.New(tracedName + " is run by walrelay compare")
			}

			trace := newTraceWriter(pipe)
			_, stopFlushing := timing.Every(context.Background(), flushInterval, func(context.Context) error { return trace.Flush() })
			defer func() { err = errors.Join(err, stopFlushing(), trace.Flush(), pipe.Close()) }()

			log := cli.NewLogger(cfg.Log, cmd.ErrOrStderr())
			p, err := process.NewSingle(cfg, runner.Options{Log: log, Version: version, Internal: control.Options{Trace: trace}})
			if err != nil {
				return err
			}

			ctx, stop := cli.StopOnSignals(cmd.Context(), log, p.Abort)
			defer stop()

			return p.Run(ctx)
		},
	}
}
