package simulation

import (
	"cmp"
	"flag"
	"fmt"
	"os"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"
)

// generators holds every generator of plans, under the name of the test that runs it alone.
var generators = map[string]func(seed uint64) Plan{
	"TestSmallScenarios":             generateSmall,
	"TestSmallDefaultScenarios":      generateSmallDefault,
	"TestSmallScenariosWithRanges":   generateWithRanges,
	"TestScenarios":                  Generate,
	"TestShardedScenarios":           generateSharded,
	"TestPooledScenariosWithTenants": generateWithTenants,
}

func generateWithTenants(seed uint64) Plan {
	p := generatePooled(seed)
	p.Setup.Tenants = 3
	p.Steps = steps(p.Steps, []Step{{At: time.Duration(seed%10) * time.Second, Do: stuckTenant{}}})
	return p
}

// generateWithRanges tries even a single row as a range of ids, because a small plan has no batch of the usual size.
func generateWithRanges(seed uint64) Plan {
	p := generateSmall(seed)
	p.Setup.RangeRows = 1
	return p
}

// Generated scenarios, with consecutive seeds from -sim.seed, violate no guarantee.
func TestScenarios(t *testing.T) {
	n := 500
	switch {
	case raced:
		n = 40
	case testing.Short():
		n = 100
	case os.Getenv("SIM_RUNS") != "":
		var err error
		if n, err = strconv.Atoi(os.Getenv("SIM_RUNS")); err != nil || n < 0 {
			t.Fatalf("SIM_RUNS is %q, want a number of scenarios", os.Getenv("SIM_RUNS"))
		}
	}
	runGenerated(t, n, t.Name())
}

func TestSmallScenarios(t *testing.T) { runGenerated(t, 3*themedRuns(), t.Name()) }

func TestSmallDefaultScenarios(t *testing.T) { runGenerated(t, 2*themedRuns(), t.Name()) }

func TestSmallScenariosWithRanges(t *testing.T) { runGenerated(t, 2*themedRuns(), t.Name()) }

// search is the mix of make scenarios. A third of it has the default configuration: the small plans that say so, and every
// third plan of TestScenarios. A large plan costs about as much as six small ones.
var search = slices.Concat(
	slices.Repeat([]string{"TestSmallDefaultScenarios"}, 39), slices.Repeat([]string{"TestSmallScenarios"}, 76),
	slices.Repeat([]string{"TestScenarios"}, 3), []string{"TestShardedScenarios", "TestPooledScenariosWithTenants"})

// TestAllGenerators is what make scenarios runs.
func TestAllGenerators(t *testing.T) {
	if *runs == 0 {
		t.Skip("part of make scenarios; set -sim.runs to run it directly")
	}
	runGenerated(t, *runs, search...)
}

func TestAThirdOfTheSearchUsesTheDefaults(t *testing.T) {
	const scenarios = 1800
	n := 0
	for i := range scenarios {
		generator, offset := spread(i, scenarios, len(search))
		if generators[search[generator]](1 + offset).Setup.Default {
			n++
		}
	}
	if n != scenarios/3 {
		t.Errorf("%d of %d scenarios use the default configuration", n, scenarios)
	}
}

// themedRuns is the default number of scenarios of the generators other than Generate.
func themedRuns() int {
	if raced {
		return 4
	}
	return 20
}

// spread assigns scenario i of n to one of k generators, which take turns. Each gets a separate range of
// seeds, because some share plans. The ranges are consecutive, because a seed's remainders select features.
func spread(i, n, k int) (generator int, offset uint64) {
	share := (n + k - 1) / k
	return i % k, uint64(i%k*share + i/k)
}

func TestSpread(t *testing.T) {
	var got []string
	for i := range 8 {
		generator, offset := spread(i, 8, 3)
		got = append(got, fmt.Sprint(generator, ":", offset))
	}
	if got, want := strings.Join(got, " "), "0:0 1:3 2:6 0:1 1:4 2:7 0:2 1:5"; got != want {
		t.Errorf("got %s, want %s", got, want)
	}
}

// runGenerated runs n scenarios of the named generators on all cores, unless the flags ask for another number.
func runGenerated(t *testing.T, n int, names ...string) {
	if *third {
		n = (n + 2) / 3
	}
	if *seed > 0 {
		n = len(names)
	}

	n = cmp.Or(*runs, n)
	first := max(1, *seed)
	t.Logf("the seeds start at %d", first)

	var total struct {
		sync.Mutex
		Counts
		failed []string
	}

	var next, broken atomic.Int64
	began := time.Now()
	progress := time.NewTicker(30 * time.Second) // progress is logged with -v
	t.Cleanup(func() {
		progress.Stop()
		fmt.Printf("%v%d failed, %d rerun on one broker, %v\n", total.Counts, broken.Load(), stopped.Load(), time.Since(began).Round(time.Millisecond))
		for _, command := range total.failed {
			fmt.Println(command)
		}
	})

	for worker := range runtime.GOMAXPROCS(0) {
		t.Run(fmt.Sprint("worker", worker), func(t *testing.T) {
			t.Parallel()
			for i := int(next.Add(1) - 1); i < n && (broken.Load() == 0 || !failFast()); i = int(next.Add(1) - 1) {
				generator, offset := spread(i, n, len(names))
				p := generators[names[generator]](first + offset)
				if *withoutPool && p.Setup.Tenants == 0 {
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
				if len(r.Violations) > 0 {
					total.failed = append(total.failed, repeatCommand(names[generator], p.Seed))
				}
				total.Unlock()
				if len(r.Violations) > 0 {
					reportFailure(t, names[generator], r, int(broken.Add(1)) <= *details)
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

func repeatCommand(generator string, seed uint64) string {
	return fmt.Sprintf("go test -tags synctests ./test/simulation -run '%s$' -sim.seed=%d", generator, seed)
}

// reportFailure fails the test. If full is set, it shrinks the plan and prints it with the logs.
func reportFailure(t *testing.T, generator string, r Result, full bool) {
	t.Helper()
	first := r
	fmt.Printf("%s: seed %d violates %q\n", generator, r.Plan.Seed, r.Violations[0].Guarantee) // the report can be minutes away
	if !full {
		t.Errorf("%s, seed %d: %v", generator, r.Plan.Seed, r.Violations[0])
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
	fmt.Fprintf(&b, "\nto repeat it: %s\n", repeatCommand(generator, first.Plan.Seed))
	t.Error(b.String())
}
