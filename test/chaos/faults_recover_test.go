package chaos

import (
	"math/rand/v2"
	"time"

	"walrelay/test/integration/fixture"
)

// recoverSlot drops the slot of a relay with keep, and repairs the gap with walrelay slot recover while the
// writers continue. It kills one run of the command, and drops the slot again before the list is published.
func recoverSlot(w *world, r *rand.Rand) {
	w.inject("slot recovered", "")
	w.checkRunning()
	w.relay.Kill(w.t)
	w.dropSlot()
	w.wait(w.between(r, time.Second, 5*time.Second))
	w.start()
	w.expectExit("walrelay slot recover")

	// An event that was deleted with its topic is undecided. This test does not require it to stay lost.
	args := []string{"slot", "recover", "--yes", "--undecided", "publish"}
	interrupted := fixture.Command(w.t, w.f.Environ(), args...)
	w.wait(time.Duration(r.Int64N(int64(500 * time.Millisecond))))
	interrupted.KillIfRunning(w.t)

	complete := func() {
		err := until(fixture.Within(w.t, recoverLimit), "walrelay slot recover succeeds", func() (bool, string) {
			command := fixture.Command(w.t, w.f.Environ(), args...) // it fails while the Kafka transaction of the killed relay is open
			return command.Code(w.t) == 0, tail(command.Log())
		})
		if err != nil {
			w.violated(progress, "%v", err)
		}
	}

	complete()
	w.dropSlot()
	complete()
	w.start()
}
