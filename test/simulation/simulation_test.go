package simulation

import (
	"bytes"
	"cmp"
	"flag"
	"fmt"
	"os"
	"runtime"
	"runtime/debug"
	"sync/atomic"
	"testing"
	"time"

	"go.uber.org/goleak"
)

var (
	runs        = flag.Int("sim.runs", 0, "generated scenarios per test; 0: 1 with -sim.seed, else the default of the test")
	seed        = flag.Uint64("sim.seed", 0, "seed of the first scenario; 0: 1")
	third       = flag.Bool("sim.third", false, "run a third of the default number of generated scenarios, as CI does")
	shrinkTime  = flag.Duration("sim.shrink", time.Minute, "how long a failing plan is shrunk")
	details     = flag.Int("sim.details", 2, "failing scenarios to shrink and print in full")
	printPlans  = flag.Bool("sim.plan", false, "print the plan of each scenario")
	printLogs   = flag.Bool("sim.log", false, "print the relays' logs of each scenario")
	rangeRows   = flag.Int("sim.rangerows", 0, "overrides Setup.RangeRows in every scenario: 1 forces the range statement on, and 1000000 off")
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

// A scenario counts as hung if virtual time does not advance for maxStallChecks checks,
// stallCheckInterval apart in real time. On a busy machine, a process that still has work may
// only be waiting for a processor, so its scenarios get maxStarvedChecks.
const (
	stallCheckInterval = 3 * time.Second
	maxStallChecks     = 40
	maxStarvedChecks   = 1200
	checksPerDump      = 5
)

// run executes a plan. Virtual time stops if kgo's connections to two brokers contend for the mutex
// of the producer id. Such a plan is rerun on one broker, and fails if it hangs again.
func run(t *testing.T, p Plan) Result {
	t.Helper()
	p.Setup.RangeRows = cmp.Or(*rangeRows, p.Setup.RangeRows)
	r, finished := runOnce(t, p)
	if !finished {
		p.Setup.Brokers = 1
		if r, finished = runOnce(t, p); !finished {
			r.Violations = []Violation{{Guarantee: NothingRuns, At: 0, Detail: "virtual time stopped, so the scenario was not checked"}}
		}
	}
	if *printLogs {
		fmt.Print(r.Log)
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

	for before, checks, blockedFor := int64(-1), 0, 0; ; checks++ {
		select {
		case r := <-done:
			return r, true
		case <-time.After(stallCheckInterval):
		}

		if now := ticks.Load(); now != before {
			before = now
			checks = 0
			blockedFor = 0
			continue
		}
		if checks%checksPerDump != 0 { // a stack dump is expensive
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

		blockedFor += checksPerDump
		if isWorking(stacks) {
			blockedFor = 0
		}
		if blockedFor >= maxStallChecks || checks >= maxStarvedChecks {
			fmt.Fprintf(os.Stderr, "seed %d hangs:\n%s\n%s\n", p.Seed, p, suspectsFirst(stacks))
			os.Exit(2)
		}
	}
}

// isWorking reports whether any goroutine waits for a processor or for the garbage collector. It cannot ask this of one
// bubble, because a goroutine leaves its bubble while it assists the collector, which can take minutes at a low priority.
func isWorking(stacks []byte) bool {
	return bytes.Contains(stacks, []byte(" [runnable")) || bytes.Contains(stacks, []byte(" [GC assist"))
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

// suspectsFirst moves the goroutines that can stop virtual time to the start of a dump, because reports keep only that part.
func suspectsFirst(stacks []byte) []byte {
	var suspects, others [][]byte
	for s := range bytes.SplitSeq(stacks, []byte("\n\n")) {
		head, _, _ := bytes.Cut(s, []byte("\n"))
		if bytes.Contains(head, []byte("synctest bubble")) && !bytes.Contains(head, []byte("(durable)")) {
			suspects = append(suspects, s)
		} else {
			others = append(others, s)
		}
	}
	return bytes.Join(append(suspects, others...), []byte("\n\n"))
}

// stopped counts abandoned scenarios, whose goroutines leak.
var stopped atomic.Int64
