// Package soak runs two relays between a Patroni cluster and three Kafka brokers for a long time,
// injects failovers and restarts, and checks delivery, resource usage and that a healthy system is quiet.
// Run it with make soak.
package soak

import (
	"context"
	"flag"
	"fmt"
	"io"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"regexp"
	"slices"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"

	"walrelay/internal/localdev"
	"walrelay/internal/timing"
	"walrelay/test/harness/kraft"
	"walrelay/test/integration/fixture"
)

var (
	evidence = flag.String("soak.dir", "", "directory for logs, journals and results; the soak test runs only if it is set")
	duration = flag.Duration("soak.for", time.Hour, "duration of the load; every fault is injected at least once")
	interval = flag.Duration("soak.interval", 90*time.Second, "minimum time between the starts of two faults")
	rate     = flag.Int("soak.rate", 20, "events per second in each pipeline")
	only     = flag.String("soak.only", "", "regular expression that selects faults")
)

const (
	waitLimit      = 4 * time.Minute // generous, because the test asserts recovery and not speed
	progressPeriod = 30 * time.Second
	maxPrinted     = 20 // violations per subject; violations.log has all of them
	timeFormat     = "15:04:05.000"
)

// soak is the state of a run. Only log and violated are safe for concurrent use.
type soak struct {
	t     *testing.T
	began time.Time
	out   io.Writer

	postgres       localdev.Binaries
	nodes          [2]*node
	brokers        []*kraft.Broker
	seeds          []string
	admin          *kadm.Client
	brokerRestarts int

	binary        string
	env           []string
	pipelines     []*pipeline
	underSnapshot []*pipeline // those whose database has an old snapshot
	longLived     *replica    // never restarted, so that leaks accumulate
	restarted     *replica
	samples       map[resource][]float64
	serverLogs    []*serverLog
	doctorLog     io.Writer

	violations struct {
		sync.Mutex
		file   *os.File
		counts map[string]int
	}
}

func TestMain(m *testing.M) { os.Exit(fixture.Run(m)) }

func TestSoak(t *testing.T) {
	if *evidence == "" {
		t.Skip("run it with make soak")
	}

	s := newSoak(t)
	pattern, err := regexp.Compile(*only)
	s.must(err)
	selected := slices.DeleteFunc(slices.Clone(faults), func(f fault) bool { return !pattern.MatchString(f.name) })
	if len(selected) == 0 {
		t.Fatalf("no fault matches %q", *only)
	}

	s.postgres = s.postgresBinaries()
	s.startPatroni()
	s.startKafka()
	s.createPipelines()
	s.createSnapshotPipelines()

	var verifySnapshots []func()
	for _, p := range s.underSnapshot {
		verifySnapshots = append(verifySnapshots, s.holdSnapshot(p))
	}

	s.longLived = s.startRelay("relay1")
	s.restarted = s.startRelay("relay2")
	stopWriters := s.startLoad()
	s.must(s.awaitRecovery())
	s.verifyDoctor("the start")
	s.verifyLogs("the start")

	s.injectFaults(selected)
	stopWriters()
	for _, verify := range verifySnapshots {
		verify()
	}

	for _, p := range s.pipelines {
		s.report(p.name, s.verify(p))
	}
	s.verifyResources()
}

func newSoak(t *testing.T) *soak {
	s := &soak{t: t, began: time.Now(), samples: map[resource][]float64{}}
	s.must(os.MkdirAll(*evidence, 0o755))
	s.out = io.MultiWriter(s.create("soak.log"), os.Stdout)
	s.doctorLog = s.create("doctor.log")
	s.violations.file = s.create("violations.log")
	s.violations.counts = map[string]int{}
	t.Cleanup(func() {
		result := "passed"
		if t.Failed() {
			result = fmt.Sprint("FAILED with violations ", s.violations.counts)
		}
		s.log("soak %s; the evidence is in %s", result, *evidence)
	})

	for _, program := range []string{"patroni", "etcd"} {
		out, err := exec.Command(program, "--version").Output()
		if err != nil {
			t.Fatalf("run %s: %v; install it as docs/development/testing.md describes", program, err)
		}
		s.log("%s", regexp.MustCompile(".*").Find(out))
	}

	// Run a copy, so that a rebuild during the run cannot change the restarted relay.
	program, err := os.ReadFile(fixture.Build(t))
	s.must(err)
	s.binary, err = filepath.Abs(filepath.Join(*evidence, "walrelay"))
	s.must(err)
	s.must(os.WriteFile(s.binary, program, 0o755))
	return s
}

// injectFaults runs until -soak.for has elapsed, or until the first SIGINT or SIGTERM.
func (s *soak) injectFaults(selected []fault) {
	ctx, stop := signal.NotifyContext(s.t.Context(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	context.AfterFunc(ctx, stop) // a second signal kills the test
	s.log("injecting faults for %v; interrupt pid %d to verify and finish early", *duration, os.Getpid())
	start := time.Now()
	injected := map[string]int{}
	for n := 0; ctx.Err() == nil && (n < len(selected) || time.Since(start) < *duration); n++ {
		f := selected[n%len(selected)]
		began := time.Now()
		s.log("fault %d: %s", n+1, f.name)
		injected[f.name]++
		s.report(f.name, f.inject(s))
		s.report(f.name, s.awaitRecovery())
		s.skipLogs()
		s.verifyDoctor(f.name)

		var events, records int
		for _, p := range s.pipelines {
			e, r := p.ledger.counts()
			events = events + e
			records = records + r
		}

		s.log("  finished in %.0f s; %d events written, %d records read", time.Since(began).Seconds(), events, records)
		_ = timing.Sleep(ctx, min(*interval-time.Since(began), *duration-time.Since(start))) // the loop checks ctx
		s.verifyLogs(f.name)
	}
	s.log("faults in %v: %v", time.Since(start).Round(time.Second), injected)
}

// await polls check until it succeeds or waitLimit has elapsed.
func (s *soak) await(what string, check func(context.Context) error) error {
	for began, logged := time.Now(), time.Now(); ; time.Sleep(time.Second) {
		ctx, cancel := context.WithTimeout(s.t.Context(), progressPeriod)
		err := check(ctx)
		cancel()

		switch {
		case err == nil:
			return nil
		case time.Since(began) > waitLimit:
			return fmt.Errorf("timed out waiting until %s: %w", what, err)
		case time.Since(logged) > progressPeriod:
			s.log("  waiting until %s: %.200q", what, err)
			logged = time.Now()
		}
	}
}

// background runs tasks until stop is called or the test ends.
func (s *soak) background(tasks ...func(context.Context)) (stop func()) {
	ctx, cancel := context.WithCancel(s.t.Context())
	var group sync.WaitGroup
	for _, task := range tasks {
		group.Go(func() { task(ctx) })
	}
	stop = func() { cancel(); group.Wait() }
	s.t.Cleanup(stop)
	return stop
}

func (s *soak) log(format string, args ...any) {
	fmt.Fprintln(s.out, time.Now().Format(time.TimeOnly), fmt.Sprintf(format, args...))
}

// violated fails the test, but lets the run continue.
func (s *soak) violated(subject, detail string) {
	s.t.Fail()
	s.violations.Lock()
	defer s.violations.Unlock()
	fmt.Fprintln(s.violations.file, time.Now().Format(timeFormat), subject, detail)
	if s.violations.counts[subject]++; s.violations.counts[subject] <= maxPrinted {
		s.log("VIOLATION: %s: %s", subject, detail)
	}
}

func (s *soak) report(subject string, err error) {
	if err != nil {
		s.violated(subject, err.Error())
	}
}

// must ends the run after an error in its setup or cleanup.
func (s *soak) must(err error) {
	s.t.Helper()
	if err != nil {
		s.t.Fatal(err)
	}
}

// create opens a file in the evidence directory for the rest of the test.
func (s *soak) create(name string) *os.File {
	f, err := os.OpenFile(filepath.Join(*evidence, name), os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o644)
	s.must(err)
	s.t.Cleanup(func() { s.must(f.Close()) })
	return f
}

func (s *soak) save(name string, content []byte) {
	s.report("evidence", os.WriteFile(filepath.Join(*evidence, name), content, 0o644))
}
