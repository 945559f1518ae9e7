package chaos

import (
	"math/rand/v2"

	"walrelay/test/integration/fixture"
)

// start replaces the targeted relay, which must have exited.
func (w *world) start() { w.relay = w.spawn() }

// spawn alternates between the schedulers that a relay gets on a small and on a large machine.
func (w *world) spawn() *fixture.Binary {
	relay := fixture.Command(w.t, append(w.f.Environ(), "GOMAXPROCS="+[]string{"4", "1"}[len(w.spawned)%2]), "run")
	w.spawned = append(w.spawned, relay)
	return relay
}

// checkRunning samples the relays' memory. An unexpected exit is a violation; the relay is replaced.
func (w *world) checkRunning() {
	for _, relay := range []**fixture.Binary{&w.relay, &w.peer} {
		switch r := *relay; {
		case r == nil:
		case r.Running():
			w.peak = max(w.peak, fixture.PeakMemory(r.Pid()))
		default:
			w.violated(progress, "a relay exited unexpectedly with code %d:\n%s", r.Code(w.t), tail(r.Log()))
			*relay = w.spawn()
		}
	}
}

// targetLeader waits for one leader and one standby, and aims the next fault at the leader.
func (w *world) targetLeader() {
	err := until(fixture.Within(w.t, recoverLimit), "one relay is the leader and one a standby", func() (bool, string) {
		w.checkRunning()
		leader := w.relay.Status(w.t)
		standby := w.peer.Status(w.t)
		if leader.Phase == "standby" {
			w.relay, w.peer, leader, standby = w.peer, w.relay, standby, leader
		}
		return standby.Phase == "standby" && leader.Phase != "standby" && leader.Ready, leader.Phase + " and " + standby.Phase
	})
	if err != nil {
		w.violated(progress, "%v\n%s\n\n%s", err, tail(w.relay.Log()), tail(w.peer.Log()))
	}
}

// withoutStandby wraps a fault that needs a period in which no relay runs.
func withoutStandby(run func(*world, *rand.Rand)) func(*world, *rand.Rand) {
	return func(w *world, r *rand.Rand) {
		w.peer.Stop(w.t)
		w.peer = nil
		run(w, r)
		w.peer = w.spawn()
	}
}
