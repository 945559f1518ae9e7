// Package chaos runs two relay processes between a real PostgreSQL and a real Kafka under load,
// injects faults into all of them, and checks every delivery guarantee.
package chaos

import (
	"flag"
	"fmt"
	"math/rand/v2"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"walrelay/test/harness"
	"walrelay/test/integration/fixture"
)

var (
	duration   = flag.Duration("chaos.for", 0, "minimum duration of each run; 0 injects each mandatory fault once")
	seed       = flag.Uint64("chaos.seed", 1, "seed of the schedule; 0 chooses one at random")
	modes      = flag.String("chaos.mode", auto, "comma-separated values of RELAY_MODE, keep, messages or pool")
	deliveries = flag.String("chaos.delivery", "at-least-once,exactly-once", "comma-separated values of RELAY_DELIVERY")
	only       = flag.String("chaos.only", "", "regular expression that selects the kinds of fault")
)

// Runs of at least longRun, and runs with -chaos.only, use outages that exceed the relay's timeouts.
const longRun = 5 * time.Minute

func TestMain(m *testing.M) { os.Exit(fixture.Run(m)) }

func TestChaos(t *testing.T) {
	if *seed == 0 {
		*seed = rand.Uint64N(1_000_000) + 1
	}
	for mode := range strings.SplitSeq(*modes, ",") {
		if mode == pool {
			t.Run(pool, func(t *testing.T) {
				t.Parallel()
				poolChaos(t)
			})
			continue
		}
		for delivery := range strings.SplitSeq(*deliveries, ",") {
			t.Run(mode+"/"+delivery, func(t *testing.T) {
				t.Parallel()
				chaos(t, mode, delivery)
			})
		}
	}
}

func chaos(t *testing.T, mode, delivery string) {
	which, err := regexp.Compile(*only)
	if err != nil {
		t.Fatal(err)
	}

	var chosen []fault
	for _, f := range kinds(mode) {
		if which.MatchString(f.kind) {
			chosen = append(chosen, f)
		}
	}
	if len(chosen) == 0 {
		t.Fatalf("no kind of fault matches %q", *only)
	}

	kafka := harness.OwnKafka(t, harness.ViaProxy())
	server := harness.Fresh(t, harness.Setting("logical_decoding_work_mem", "64kB")) // large transactions are sent in progress
	w := newWorld(t, mode, delivery, *seed, server, kafka)
	servers := fmt.Sprintf("PostgreSQL %s, %s", w.f.DB.Text(t, "SHOW server_version"), kafka.What)
	w.long = *duration >= longRun || *only != ""
	w.until = w.began.Add(*duration)
	w.log("RELAY_MODE=%s, RELAY_DELIVERY=%s, seed %d: %s", mode, w.delivery, w.seed, servers)
	w.begin()
	plan := schedule{seed: w.seed, long: w.long, kinds: chosen}
	healthy := w.recovered()
	for ; healthy && (time.Now().Before(w.until) || w.lacks(chosen) != ""); healthy = w.recovered() {
		f, r := plan.next()
		w.targetLeader()
		w.episodes = append(w.episodes, &episode{kind: f.kind, began: time.Now().Truncate(time.Millisecond)})
		f.run(w, r)
		w.checkRunning()
	}

	w.finish(healthy)
	if err := w.end(); err != nil {
		t.Fatal(err)
	}
	w.report(w.checkGuarantees(), servers)
	if kind := w.lacks(chosen); kind != "" {
		t.Errorf("mandatory fault %q was not injected", kind)
	}
}

// lacks returns a mandatory fault that has not been scheduled yet, if any.
func (w *world) lacks(chosen []fault) string {
	for _, f := range chosen {
		scheduled := slices.ContainsFunc(w.episodes, func(e *episode) bool { return e.kind == f.kind })
		if !scheduled && (f.tier == always || *only != "") {
			return f.kind
		}
	}
	return ""
}
