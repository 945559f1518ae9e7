package simulation

import (
	"bytes"
	"flag"
	"fmt"
	"os"
	"runtime"
	"runtime/debug"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"go.uber.org/goleak"
)

var (
	runs        = flag.Int("sim.runs", 0, "scenarios to run; 0: SIM_RUNS, else 500, or 100 with -short, or 40 with -race, or 1 with -sim.seed")
	seed        = flag.Uint64("sim.seed", 0, "seed of the first scenario; 0: 1")
	shrinkTime  = flag.Duration("sim.shrink", time.Minute, "how long a failing plan is shrunk")
	details     = flag.Int("sim.details", 2, "failing scenarios to shrink and print in full")
	printPlans  = flag.Bool("sim.plan", false, "print the plan of each scenario")
	withoutPool = flag.Bool("sim.nopool", false, "run generated scenarios without pools, to find out whether a failure needs one")
)

func TestMain(m *testing.M) {
	flag.Parse()
	// A scenario leaves nothing behind, so the heap is small and collected very often by default.
	debug.SetGCPercent(400)
	debug.SetMemoryLimit(1 << 30)
	code := m.Run()
	if code == 0 && stopped.Load() == 0 {
		if err := goleak.Find(); err != nil {
			fmt.Fprintln(os.Stderr, err)
			code = 1
		}
	}
	os.Exit(code)
}

// Generated scenarios, with consecutive seeds from -sim.seed, violate no guarantee.
func TestScenarios(t *testing.T) {
	n, first := uint64(*runs), *seed
	switch {
	case n > 0:
	case first > 0:
		n = 1
	case raced:
		n = 40
	case testing.Short():
		n = 100
	case os.Getenv("SIM_RUNS") != "":
		var err error
		if n, err = strconv.ParseUint(os.Getenv("SIM_RUNS"), 10, 32); err != nil {
			t.Fatalf("SIM_RUNS: %v", err)
		}
	default:
		n = 500
	}
	if first == 0 {
		first = 1
	}
	var next atomic.Uint64
	var total struct {
		sync.Mutex
		Counts
	}
	var broken atomic.Int32
	began := time.Now()
	progress := time.NewTicker(30 * time.Second) // progress is logged with -v
	t.Cleanup(func() {
		progress.Stop()
		fmt.Printf("%v%d failed, %d rerun on one broker, %v\n", total.Counts, broken.Load(), stopped.Load(), time.Since(began).Round(time.Millisecond))
	})
	for i := range runtime.GOMAXPROCS(0) {
		t.Run(fmt.Sprint("worker", i), func(t *testing.T) {
			t.Parallel()
			for i := next.Add(1) - 1; i < n && (broken.Load() == 0 || !failFast()); i = next.Add(1) - 1 {
				p := Generate(first + i)
				if *withoutPool {
					p.Setup.Pool = NoPool
				}
				select {
				case <-progress.C:
					t.Logf("%d of %d scenarios run, %d failed", i, n, broken.Load())
				default:
				}
				if *printPlans {
					t.Log(p)
				}
				r := run(t, p)
				total.Lock()
				total.add(r.Counts)
				total.Unlock()
				if len(r.Violations) > 0 {
					reportFailure(t, r, int(broken.Add(1)) <= *details)
				}
			}
		})
	}
}

// failFast reports whether go test's -failfast is set.
func failFast() bool {
	f := flag.Lookup("test.failfast")
	return f != nil && f.Value.String() == "true"
}

// A scenario counts as hung if virtual time does not advance for maxStallChecks checks,
// stallCheckInterval apart in real time. On a busy machine, one with a runnable goroutine may
// only be waiting for a processor, so it gets maxStarvedChecks.
const (
	stallCheckInterval = 3 * time.Second
	maxStallChecks     = 40
	maxStarvedChecks   = 1200
)

// run executes a plan. Virtual time stops if kgo's connections to two brokers contend for the mutex
// of the producer id. Such a plan is rerun on one broker, and fails if it hangs again.
func run(t *testing.T, p Plan) Result {
	t.Helper()
	r, finished := runOnce(t, p)
	if !finished {
		p.Setup.Brokers = 1
		if r, finished = runOnce(t, p); !finished {
			r.Violations = []Violation{{NothingRuns, 0, "virtual time stopped, so the scenario was not checked"}}
		}
	}
	return r
}

// mustPass runs a plan and fails the test if it violates a guarantee.
func mustPass(t *testing.T, p Plan) Result {
	t.Helper()
	r := run(t, p)
	if len(r.Violations) > 0 {
		t.Fatalf("%v\n%s\n%s", r.Violations, r.Plan, r.Log)
	}
	return r
}

func runOnce(t *testing.T, p Plan) (r Result, finished bool) {
	t.Helper()
	var ticks atomic.Int64
	var bubble atomic.Pointer[string]
	done := make(chan Result, 1)
	go func() {
		r := Result{Plan: p}
		defer func() { done <- r }() // also runs if the race detector aborts the test
		r = play(t, p, &ticks, &bubble)
	}()
	for before, checks := int64(-1), 0; ; checks++ {
		select {
		case r := <-done:
			return r, true
		case <-time.After(stallCheckInterval):
		}
		if now := ticks.Load(); now != before {
			before, checks = now, 0
			continue
		}
		if checks%5 != 0 { // a stack dump is expensive
			continue
		}
		buf := make([]byte, 16<<20)
		stacks := buf[:runtime.Stack(buf, true)]
		name := bubble.Load()
		runnable := name == nil || hasGoroutine(stacks, *name, "[runnable", "")
		if !runnable && hasGoroutine(stacks, *name, "[sync.Mutex.Lock", "kgo.(*Client).producerID(") {
			stopped.Add(1)
			return Result{Plan: p}, false
		}
		if checks >= maxStallChecks && !runnable || checks >= maxStarvedChecks {
			fmt.Fprintf(os.Stderr, "seed %d hangs:\n%s\n%s\n", p.Seed, p, stacks)
			os.Exit(2)
		}
	}
}

// hasGoroutine looks for a goroutine of a bubble that is in the state and has the call on its stack.
func hasGoroutine(stacks []byte, bubble, state, call string) bool {
	for s := range bytes.SplitSeq(stacks, []byte("\n\n")) {
		head, calls, _ := bytes.Cut(s, []byte("]"))
		if bytes.Contains(head, []byte(state)) && bytes.HasSuffix(head, []byte(bubble)) && bytes.Contains(calls, []byte(call)) {
			return true
		}
	}
	return false
}

// stopped counts abandoned scenarios, whose goroutines leak.
var stopped atomic.Int64

// reportFailure fails the test. If full is set, it shrinks the plan and prints it with the logs.
func reportFailure(t *testing.T, r Result, full bool) {
	t.Helper()
	first := r
	if !testing.Verbose() { // otherwise the failure appears only when the test ends
		fmt.Printf("%s: seed %d violates %q\n", t.Name(), r.Plan.Seed, r.Violations[0].Guarantee)
	}
	if !full {
		t.Errorf("seed %d: %v", r.Plan.Seed, r.Violations[0])
		return
	}
	r = Shrink(r, *shrinkTime, func(p Plan) (Result, bool) { return runOnce(t, p) })
	var b strings.Builder
	for _, v := range r.Violations {
		fmt.Fprintln(&b, v)
	}
	fmt.Fprintf(&b, "\nplan, shrunk from %d steps to %d:\n%s", len(first.Plan.Steps), len(r.Plan.Steps), r.Plan)
	fmt.Fprintf(&b, "\nrelay logs:\n%s", r.Log)
	fmt.Fprintf(&b, "\nviolations of seed %d before shrinking:\n", first.Plan.Seed)
	for _, v := range first.Violations {
		fmt.Fprintln(&b, v)
	}
	fmt.Fprintf(&b, "\nto repeat it: go test -tags synctests ./test/simulation -run TestScenarios -sim.seed=%d\n", first.Plan.Seed)
	t.Error(b.String())
}
