// The files replay_*_test.go test the walrelay replay command against real servers.

package operations

import (
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/twmb/franz-go/pkg/kgo"

	"walrelay/test/harness"
	"walrelay/test/integration/fixture"
)

// rows inserts n rows with ten keys. published is the SQL expression for published_at.
func rows(t *testing.T, f *fixture.Fixture, n int, published string) {
	t.Helper()
	f.DB.Exec(t, fmt.Sprintf(`INSERT INTO %s (aggregate_type, aggregate_id, event_type, payload, published_at)
		SELECT 'Order', 'k' || n %% 10, 'OrderPlaced', jsonb_build_object('n', n), %s FROM generate_series(1, %d) n`, f.Table.SQL(), published, n))
}

// replay runs the command, checks its exit code and returns its output.
func replay(t *testing.T, f *fixture.Fixture, code int, args ...string) (log string) {
	t.Helper()
	return f.Walrelay(t, code, append([]string{"replay"}, args...)...)
}

var resumeLine = regexp.MustCompile(`(?m)^  walrelay replay (.+)$`)

// resumeArgs returns the arguments of the resume command in a replay's output.
func resumeArgs(t *testing.T, log string) []string {
	t.Helper()
	m := resumeLine.FindStringSubmatch(log)
	if m == nil {
		t.Fatalf("no resume command was printed:\n%s", log)
	}
	return strings.Fields(m[1])
}

// replayed waits for at least n replayed records and returns all of them.
func replayed(t *testing.T, f *fixture.Fixture, n int) (again []*kgo.Record) {
	t.Helper()
	marked := func(r *kgo.Record) bool { value, _ := harness.HeaderOf(r, "replayed"); return value == "true" }
	all, err := f.Consumer(t).Until(fixture.Within(t, fixture.Limit), func(all []*kgo.Record) bool {
		count := 0
		for _, r := range all {
			if marked(r) {
				count++
			}
		}
		return count >= n
	})
	if err != nil {
		t.Fatalf("%d replayed events are wanted: %v", n, err)
	}

	for _, r := range all {
		if marked(r) {
			again = append(again, r)
		}
	}
	return again
}

// exactly checks that the records are the selected rows, once each and in order per key.
func exactly(t *testing.T, f *fixture.Fixture, again []*kgo.Record, where string) {
	t.Helper()
	want := map[string]int{}
	for i, id := range strings.Split(f.DB.Text(t,
		fmt.Sprintf("SELECT coalesce(string_agg(event_id::text, ',' ORDER BY id), '') FROM %s WHERE %s", f.Table.SQL(), where)), ",") {
		want[id] = i
	}

	seen := map[string]int{}
	newest := map[string]int{}

	// Offsets give the order within a key, because each key is on one partition.
	slices.SortStableFunc(again, func(a, b *kgo.Record) int { return int(a.Offset - b.Offset) })
	for _, r := range again {
		id, _ := harness.HeaderOf(r, "event_id")
		position, known := want[id]
		if !known {
			t.Errorf("event %s was replayed unexpectedly", id)
		}

		seen[id]++
		key := r.Topic + " " + strconv.Itoa(int(r.Partition)) + " " + string(r.Key)
		if before, ok := newest[key]; ok && before > position {
			t.Errorf("%s: row %d came after row %d", key, position, before)
		}
		newest[key] = position
	}

	for id := range want {
		if seen[id] != 1 {
			t.Errorf("event %s was published again %d times, want once", id, seen[id])
		}
	}
}
