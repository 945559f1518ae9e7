// The files settings_*_test.go restart the built program with other settings, on real servers. They exercise each
// outcome in settings.AllStored.

package upgrades

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/twmb/franz-go/pkg/kgo"

	"walrelay/test/integration/fixture"
	"walrelay/test/staterow"
)

const (
	keep        = "RELAY_AFTER_PUBLISH=keep RELAY_KEEP_DEAD_LETTERS=true"
	exactlyOnce = "RELAY_DELIVERY=exactly-once"
)

// installation is an outbox whose events all have the same key. Their payloads count from 1.
type installation struct {
	*fixture.Fixture
	t       *testing.T
	table   string
	written int
}

// install migrates a database. In settings and SQL, {db} stands for its name and {svc} for ROUTER_SERVICE.
func install(t *testing.T, settings string) *installation {
	in := &installation{Fixture: fixture.New(t, fixture.Bare()), t: t, table: "outbox"}
	in.set("POLLING_INTERVAL=50ms RELAY_SWEEP_INTERVAL=1s KAFKA_TOPIC_PARTITIONS=1 " + settings)
	in.command(0, "migrate", "up")
	return in
}

func (in *installation) expand(text string) string {
	return strings.NewReplacer("{db}", in.DB.Name, "{svc}", in.Service).Replace(text)
}

// set applies NAME=value pairs, and returns a function that undoes them.
func (in *installation) set(settings string) (restore func()) {
	before := in.Environ()
	assign := func(assignments []string) {
		for _, assignment := range assignments {
			name, value, _ := strings.Cut(assignment, "=")
			in.Setenv(name, value)
		}
	}

	changes := strings.Fields(in.expand(settings))
	assign(changes)
	return func() {
		for _, assignment := range changes {
			name, _, _ := strings.Cut(assignment, "=")
			in.Setenv(name, "")
		}
		assign(before)
	}
}

func (in *installation) command(want int, args ...string) string {
	in.t.Helper()
	return in.Walrelay(in.t, want, args...)
}

// start waits until the relay streams, unless it only polls.
func (in *installation) start() *fixture.Binary {
	in.t.Helper()
	b := in.Binary(in.t).Ready(in.t)
	if cfg := in.Config(in.t).Relay; cfg.Mode != "polling" {
		fixture.Await(in.t, "the relay streams", func() bool { return strings.Count(b.Log(), `"msg":"streaming"`) >= max(1, cfg.Shards) })
	}
	return b
}

func (in *installation) write() {
	in.written++
	in.DB.Exec(in.t,
		fmt.Sprintf("INSERT INTO %s (aggregate_type, aggregate_id, event_type, payload) VALUES ('Order', '42', 'Created', '%d')", in.table, in.written))
}

func (in *installation) await(want, sql string) {
	in.t.Helper()
	in.DB.Eventually(fixture.Within(in.t, fixture.Limit), in.t, want, sql)
}

// awaitEvents waits for all events that were written.
func (in *installation) awaitEvents() {
	in.t.Helper()
	_, err := in.Consumer(in.t).Until(fixture.Within(in.t, fixture.Limit), func(all []*kgo.Record) bool {
		return len(slices.Compact(slices.Sorted(slices.Values(payloads(all))))) >= in.written
	})
	if err != nil {
		in.t.Fatal(err)
	}
}

// expectEachOnce requires every event exactly once, and in order within its topic. No relay may be running.
func (in *installation) expectEachOnce() {
	in.t.Helper()
	records := events(in.ReadAll(in.t))
	last := map[string]int{}
	seen := map[int]bool{}
	for _, r := range records {
		n, _ := strconv.Atoi(string(r.Value))
		if n <= last[r.Topic] || seen[n] {
			in.t.Errorf("event %q is duplicated or out of order in %v", r.Value, payloads(records))
		}
		last[r.Topic] = n
		seen[n] = true
	}
	if len(seen) != in.written {
		in.t.Errorf("Kafka has %v, want %d events", payloads(records), in.written)
	}
	if gap := in.DB.Text(in.t, "SELECT coalesce(min(snapshot), '') FROM walrelay_state WHERE shard = "+staterow.Gap); gap != "" {
		in.t.Errorf("a gap is stored: %s", gap)
	}
}

// events omits the copies of dead letters.
func events(all []*kgo.Record) []*kgo.Record {
	return slices.DeleteFunc(slices.Clone(all), func(r *kgo.Record) bool { return strings.Contains(r.Topic, ".dead") })
}

func payloads(all []*kgo.Record) (values []string) {
	for _, r := range events(all) {
		values = append(values, string(r.Value))
	}
	return values
}

// expectRefusal requires that the relay and doctor give the reason, and returns the fix.
func (in *installation) expectRefusal(reason string) (fix string) {
	in.t.Helper()
	reason = in.expand(reason)
	b := in.Binary(in.t)
	sharded := in.Config(in.t).Relay.Shards > 1
	refuses := func() bool { return strings.Contains(b.Log(), reason) }
	fixture.Await(in.t, "the relay refuses or publishes", func() bool {
		return !b.Running() || refuses() || !sharded && strings.Contains(b.Log(), `"msg":"streaming"`)
	})
	if !refuses() {
		in.t.Fatalf("the relay does not report %q", reason)
	}
	if sharded { // the process outlives its shards
		b.Kill(in.t)
	} else if code := b.Code(in.t); code != 1 {
		in.t.Errorf("exit code %d, want 1", code)
	}

	findings := in.Doctor(in.t)
	i := slices.IndexFunc(findings, func(f fixture.Finding) bool { return f.Status == "fail" && strings.Contains(f.Text, reason) })
	if i < 0 {
		in.t.Fatalf("doctor does not fail with %q: %v", reason, findings)
	}

	for _, step := range findings[i].Fix {
		fix += step.Text
	}
	return fix
}

// applyFix runs the SQL with which a fix ends.
func (in *installation) applyFix(fix, start string) {
	in.t.Helper()
	_, sql, found := strings.Cut(fix, start)
	if !found {
		in.t.Fatalf("no statement starts with %s in: %s", start, fix)
	}
	in.DB.Exec(in.t, start+sql)
}
