package tenants

import (
	"fmt"
	"strings"
	"testing"

	"walrelay/test/harness/oracle"
	"walrelay/test/integration/fixture"
)

// Three replicas go from 1 to 4 to 2 shards under load. Each is killed during every change, and
// once more at the end. The cases run one after another, because each has six processes with up to four shards.
func TestReplicasReshardUnderLoad(t *testing.T) {
	t.Parallel()
	for _, c := range []struct{ mode, delivery string }{{"wal", "exactly-once"}, {"polling", "exactly-once"}, {"auto", "at-least-once"}} {
		t.Run(c.mode+"/"+c.delivery, func(t *testing.T) {
			f := newFixture(t, "RELAY_MODE="+c.mode, "RELAY_DELIVERY="+c.delivery)
			old := deploy(t, f, 1)
			load := f.StartLoad(t, oracle.Load{Writers: 2, Rows: 3})

			for _, count := range []int{4, 2} {
				awaitProgress(t, f)
				next := deploy(t, f, count)
				b := fixture.Command(t, f.Environ(), "reshard", fmt.Sprint(count))
				fixture.Await(t, "the change has begun", func() bool { return !b.Running() || strings.Contains(b.Log(), "release the table") })

				for i := range old.replicas {
					old.restart(t, i)
				}
				if code := b.Code(t); code != 0 {
					t.Fatalf("walrelay reshard %d: exit code %d", count, code)
				}
				awaitProgress(t, f)

				for _, replica := range old.replicas {
					replica.Kill(t)
				}
				old = next
			}

			for i := range old.replicas {
				old.restart(t, i)
				awaitProgress(t, f)
			}

			committed := load.Stop()
			f.Settled(t)
			v := f.Verify(t, committed)
			t.Logf("written %d, lost %d, reordered %d, duplicates %d", len(committed), len(v.Lost), len(v.Swapped), v.Duplicates)
			if c.delivery == "exactly-once" && v.Duplicates > 0 {
				t.Error("exactly-once delivery has produced duplicates")
			}
		})
	}
}

// deployment is a set of replicas with the same settings.
type deployment struct {
	environ  []string
	replicas [3]*fixture.Binary
}

func deploy(t *testing.T, f *fixture.Fixture, shards int) *deployment {
	f.Setenv("RELAY_SHARDS", fmt.Sprint(shards))
	d := &deployment{environ: f.Environ()}
	for i := range d.replicas {
		d.replicas[i] = f.Binary(t)
	}
	return d
}

func (d *deployment) restart(t *testing.T, i int) {
	d.replicas[i].Kill(t)
	d.replicas[i] = fixture.Command(t, d.environ, "run")
}

// awaitProgress waits until the backlog and enough new rows to reach every shard are published.
func awaitProgress(t *testing.T, f *fixture.Fixture) {
	t.Helper()
	last := f.DB.Text(t, "SELECT coalesce(max(id), 0) + 100 FROM outbox")
	awaitSQL(t, f,
		"t", fmt.Sprintf("SELECT coalesce(max(id), 0) >= %[1]s AND NOT EXISTS (SELECT FROM outbox WHERE published_at IS NULL AND id <= %[1]s) FROM outbox", last))
}
