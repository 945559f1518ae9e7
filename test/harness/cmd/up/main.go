// Up starts Kafka and one PostgreSQL per major version, and runs a command with their addresses in
// its environment. It then stops them and lists the tests that could not run.
//
//	go run ./test/harness/cmd/up -- go test ./...
//
// It exits with the command's exit code. With HARNESS_STRICT, a test that could not run is a
// failure.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sync/errgroup"

	"walrelay/internal/localdev"
	"walrelay/test/harness"
)

func main() {
	kafka := flag.Bool("kafka", true, "start Kafka, unless "+harness.EnvBrokers+" names one")
	postgres := flag.Bool("postgres", true, "start PostgreSQL: the majors of "+harness.EnvVersions+", or the preferred one")
	offline := flag.Bool("offline", false, "fetch nothing")
	flag.Usage = func() {
		fmt.Fprintf(os.Stderr, "usage: up [flags] -- command [argument ...]\n")
		flag.PrintDefaults()
	}

	flag.Parse()
	if flag.NArg() == 0 {
		flag.Usage()
		os.Exit(2)
	}

	code, err := run(*postgres, *kafka, !*offline, flag.Args())
	if err != nil {
		logf("%v", err)
		code = max(code, 1)
	}
	os.Exit(code)
}

func logf(format string, args ...any) { fmt.Fprintf(os.Stderr, "harness: "+format+"\n", args...) }

// servers tracks the running servers for shutdown.
type servers struct {
	sync.Mutex
	postgres []*localdev.Server
	kafka    *harness.Cluster
}

func run(postgres, kafka, fetch bool, command []string) (code int, err error) {
	// A signal stops the command. The servers stop after it has exited.
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	work, err := localdev.NewFolder("", "up")
	if err != nil {
		return 1, err
	}
	defer work.Remove()

	notRun := filepath.Join(work.Path, "not-run")
	os.Setenv(harness.EnvNotRun, notRun)
	if fetch {
		os.Setenv(harness.EnvFetch, "1")
	}

	var s servers
	defer func() {
		err = errors.Join(err, s.stop(code != 0), reportNotRun(notRun))
	}()
	if err := s.start(ctx, postgres, kafka, fetch); err != nil {
		return 1, err
	}
	return execute(ctx, command)
}

// start starts the servers, two at a time. An unavailable server goes on the NOT RUN list; an
// installed one that fails to start is an error.
func (s *servers) start(ctx context.Context, postgres, kafka, fetch bool) error {
	group, ctx := errgroup.WithContext(ctx)
	group.SetLimit(2)
	if kafka && os.Getenv(harness.EnvBrokers) == "" {
		group.Go(func() error { return s.startKafka(ctx, fetch) })
	}
	if postgres {
		majors, err := harness.Majors(ctx)
		if err != nil {
			return err
		}
		if len(majors) == 0 {
			harness.Note("tests with PostgreSQL", "none is installed and nothing may be fetched")
		}

		for _, major := range majors {
			group.Go(func() error { return s.startPostgres(ctx, major) })
		}
	}
	if err := group.Wait(); err != nil {
		return err
	}

	var endpoints harness.Endpoints
	for _, server := range s.postgres {
		endpoints = append(endpoints, harness.EndpointOf(server))
		logf("%s on port %d", server.Binaries(), server.Port())
	}
	if postgres { // otherwise the command keeps the server that the caller has named
		os.Setenv(harness.EnvPostgres, endpoints.String())
	}
	if s.kafka != nil {
		os.Setenv(harness.EnvBrokers, s.kafka.Brokers())
		os.Setenv(harness.EnvKafka, s.kafka.What)
		logf("%s", s.kafka)
	}
	return nil
}

func (s *servers) startKafka(ctx context.Context, fetch bool) error {
	cluster, why, err := harness.StartKafka(ctx, fetch, func(line string) { logf("%s", line) })
	if err != nil {
		return err
	}
	if !cluster.Real {
		harness.Note("tests with Apache Kafka", "ran with kfake: "+why)
	}

	s.Lock()
	defer s.Unlock()
	s.kafka = cluster
	return nil
}

func (s *servers) startPostgres(ctx context.Context, major int) error {
	cfg := localdev.Config{Bin: os.Getenv("PG_BIN"), Repository: os.Getenv("PG_REPOSITORY"), Cache: os.Getenv("WALRELAY_CACHE")}
	server, err := harness.StartShared(ctx, major, func(p localdev.Progress) {
		if p.Elapsed == 0 || p.Done {
			logf("%s", p)
		}
	})
	if server == nil {
		return err
	}

	s.Lock()
	defer s.Unlock()
	s.postgres = append(s.postgres, server)
	// Sort by preference: tests that request no version use the first server.
	slices.SortFunc(s.postgres, func(a, b *localdev.Server) int { return rank(cfg, a) - rank(cfg, b) })
	return nil
}

// rank returns the index of the server's binaries in order of preference.
func rank(cfg localdev.Config, s *localdev.Server) int {
	return slices.Index(localdev.Available(context.Background(), cfg), s.Binaries())
}

func execute(ctx context.Context, command []string) (int, error) {
	cmd := exec.CommandContext(ctx, command[0], command[1:]...)
	cmd.Stdin = os.Stdin
	cmd.Stdout = os.Stdout
	cmd.Stderr = os.Stderr
	cmd.Cancel = func() error { return cmd.Process.Signal(syscall.SIGTERM) }
	cmd.WaitDelay = 30 * time.Second // time between SIGTERM and SIGKILL
	err := cmd.Run()
	var exit *exec.ExitError
	if errors.As(err, &exit) && exit.ExitCode() > 0 {
		return exit.ExitCode(), nil
	}
	if err != nil {
		return 1, fmt.Errorf("%s: %w", strings.Join(command, " "), err)
	}
	return 0, nil
}

func (s *servers) stop(failed bool) error {
	s.Lock()
	defer s.Unlock()
	var errs []error
	for _, server := range s.postgres {
		if failed {
			logf("log kept: %s", harness.KeepLog(server.LogPath(), fmt.Sprintf("postgres-%d", server.Binaries().Major)))
		}
		errs = append(errs, server.Close())
	}

	if s.kafka != nil {
		if failed && s.kafka.LogPath() != "" {
			logf("log kept: %s", harness.KeepLog(s.kafka.LogPath(), "kafka"))
		}
		errs = append(errs, s.kafka.Close())
	}
	return errors.Join(errs...)
}

// reportNotRun prints the NOT RUN list. In strict mode, it fails unless every entry is optional.
func reportNotRun(path string) error {
	text, err := os.ReadFile(path)
	if errors.Is(err, os.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}

	lines := strings.Split(strings.TrimSpace(string(text)), "\n")
	slices.Sort(lines)
	lines = slices.Compact(lines)
	fmt.Fprintf(os.Stderr, "\n======== NOT RUN ON THIS MACHINE (%d) ========\n", len(lines))

	for _, line := range lines {
		fmt.Fprintln(os.Stderr, "  "+line)
	}

	fmt.Fprintln(os.Stderr)
	required := slices.DeleteFunc(lines, func(line string) bool { return strings.HasSuffix(line, harness.OptionalSuffix) })
	if len(required) > 0 && os.Getenv(harness.EnvStrict) != "" {
		return fmt.Errorf("%s is set and %d required checks did not run: install what they need", harness.EnvStrict, len(required))
	}
	return nil
}
