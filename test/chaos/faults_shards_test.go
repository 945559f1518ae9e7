package chaos

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"time"

	"walrelay/test/integration/fixture"
)

func shardFaults() []fault { return []fault{{"reshard", short, anyMode, splitAndMerge}} }

// splitAndMerge hands the table to two sharded replicas, disturbs them, and hands it back. The
// unsharded relays keep running, and must not publish meanwhile.
func splitAndMerge(w *world, r *rand.Rand) {
	count := 2 + r.IntN(3)
	environ := append(w.f.Environ(), fmt.Sprint("RELAY_SHARDS=", count))
	if w.f.DB.Text(w.t, "SELECT current_setting('server_version_num')::int < 150000") == "t" {
		environ = append(environ, "RELAY_MODE=polling") // PostgreSQL 14 has no row filters
	}

	replicas := []*fixture.Binary{fixture.Command(w.t, environ, "run"), fixture.Command(w.t, environ, "run")}
	owner := append(slices.Clone(environ), "DATABASE_URL_FILE=", "DATABASE_URL="+w.readsFrom) // reshard creates publications
	w.reshard(owner, count)

	for i, replica := range replicas {
		w.published(fixture.Within(w.t, recoverLimit), w.ledger.committed())
		w.inject("kill -9", "of a sharded replica")
		replica.Kill(w.t)
		replicas[i] = fixture.Command(w.t, environ, "run")
	}

	interrupted := fixture.Command(w.t, owner, "reshard", "1")
	w.wait(time.Duration(r.Int64N(int64(2 * time.Second))))
	w.inject("SQL backend terminated", "during walrelay reshard")
	w.terminateBackends(sqlClient)
	interrupted.Code(w.t)
	w.reshard(owner, 1)

	for _, replica := range replicas {
		replica.Kill(w.t)
	}
}

func (w *world) reshard(environ []string, count int) {
	w.inject("reshard", "to %d", count)
	if b := fixture.Command(w.t, environ, "reshard", fmt.Sprint(count)); b.Code(w.t) != 0 {
		w.violated(progress, "walrelay reshard %d failed:\n%s", count, tail(b.Log()))
	}
}
