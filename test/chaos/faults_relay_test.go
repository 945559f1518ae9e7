package chaos

import (
	"math/rand/v2"
	"time"

	"walrelay/test/integration/fixture"
)

func relayFaults() []fault {
	return []fault{
		{"kill -9", always, anyMode, func(w *world, _ *rand.Rand) {
			w.inject("kill -9", "")
			w.kill()
		}},
		{"SIGTERM", always, anyMode, func(w *world, _ *rand.Rand) {
			w.inject("SIGTERM", "")
			w.terminate(true)
		}},
		{"kill -9 in a row", short, anyMode, func(w *world, r *rand.Rand) {
			for range 2 + r.IntN(4) {
				d := time.Duration(r.Int64N(int64(time.Second)))
				w.inject("kill -9", "%v after it was started", d.Round(time.Millisecond))
				w.wait(d)
				w.kill()
			}
		}},
		// The pause exceeds 15 s, after which PostgreSQL ends the walsender and the relay must
		// assume that it has lost the advisory lock.
		{"SIGSTOP", always, anyMode, func(w *world, r *rand.Rand) {
			d := 16*time.Second + w.between(r, 0, 6*time.Second)
			w.inject("SIGSTOP", "for %v", d.Round(time.Millisecond))
			w.relay.Pause(w.t)
			stoppedAt := time.Now()
			w.wait(d)
			w.published(fixture.Within(w.t, recoverLimit), w.ledger.committed()) // the standby must take over
			if w.long && r.IntN(4) == 0 {
				w.inject("kill -9", "of the stopped relay")
				w.kill()
				return
			}
			w.ledger.resuming(stoppedAt)
			w.relay.Continue(w.t)
		}},
	}
}

// kill sends the relay SIGKILL and starts a replacement.
func (w *world) kill() {
	w.checkRunning()
	w.relay.Kill(w.t)
	w.start()
}

// terminate sends the relay SIGTERM and starts a replacement. If the servers are healthy, it must
// drain and exit with code 0; otherwise code 1 is also accepted.
func (w *world) terminate(healthy bool) {
	w.checkRunning()
	// The signal handler may not be installed before the first log line.
	fixture.Await(w.t, "the relay has logged its start", func() bool { return w.relay.Log() != "" })

	began := time.Now()
	w.relay.Terminate(w.t)
	code := w.relay.Code(w.t)
	if code != 0 {
		w.episodes[len(w.episodes)-1].interruptions++
	}
	if took := time.Since(began); code != 0 && (healthy || code != 1) || took > terminateLimit {
		w.violated(progress, "after SIGTERM the relay took %v and ended with exit code %d:\n%s", took.Round(time.Millisecond), code, tail(w.relay.Log()))
	}
	w.start()
}

// terminateLimit is RELAY_SHUTDOWN_TIMEOUT (10 s) plus a margin for load.
const terminateLimit = 20 * time.Second
