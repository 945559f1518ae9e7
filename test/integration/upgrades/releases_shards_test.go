package upgrades

import (
	"strings"
	"testing"

	"walrelay/test/harness"
	"walrelay/test/integration/fixture"
)

// Even if no shard holds a lock, a release without shards publishes nothing until the count is 1 again.
func TestAnEarlierReleaseCannotPublishAShardedTable(t *testing.T) {
	harness.Only(t, harness.Long)
	t.Parallel()
	for _, mode := range []string{"wal", "polling"} {
		t.Run(mode, func(t *testing.T) {
			t.Parallel()
			f := fixture.New(t, fixture.Set("RELAY_MODE", mode))
			reshard := func(count string) {
				if code := fixture.Command(t, append(f.Environ(), "RELAY_MODE=polling"), "reshard", count).Code(t); code != 0 {
					t.Fatalf("walrelay reshard %s: exit code %d", count, code)
				}
			}

			reshard("2")
			w := f.Writer(t)
			fixture.Commit(t, w, fixture.Order("a"), fixture.Order("b"))
			old := fixture.Program(t, secondRelease.path(t), f.Environ(), "run")
			fixture.Await(t, "the earlier release is refused", func() bool { return strings.Contains(old.Log(), "this table is sharded") })
			if n := f.DB.Text(t, "SELECT count(published_at) FROM outbox"); n != "0" {
				t.Errorf("%s rows are published", n)
			}
			reshard("1")
			f.Verify(t, w.Committed())
		})
	}
}
