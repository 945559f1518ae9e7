package simulation

import (
	"fmt"
	"time"
)

// Kill is kill -9 of a relay: its connections are gone at once and nothing more of it is seen.
type Kill struct {
	Relay int
	Down  time.Duration
}

func (a Kill) String() string {
	return fmt.Sprintf("kill -9 of relay %d, started again after %v", a.Relay, a.Down)
}

func (a Kill) do(w *world) {
	w.endProcess(a.Relay, a.Down, func(p *process) { p.kill() })
}

// Term sends a relay SIGTERM, and a second one after Timeout.
type Term struct {
	Relay   int
	Timeout time.Duration
	Down    time.Duration
}

func (a Term) String() string {
	return fmt.Sprintf("SIGTERM to relay %d, again after %v, started again %v after its end", a.Relay, a.Timeout, a.Down)
}

func (a Term) do(w *world) {
	w.endProcess(a.Relay, a.Down, func(p *process) {
		p.stopped.Store(true)
		p.stopRequested.CompareAndSwap(0, int64(time.Since(bubbleStart)))
		p.stop()
		w.later(a.Timeout, func() {
			p.aborted.Store(true)
			p.relay.Abort()
		})
	})
}

// Blackout crashes a relay and PostgreSQL at the same moment.
type Blackout struct {
	Relay          int
	Down, Recovery time.Duration
}

func (a Blackout) String() string {
	return fmt.Sprintf("relay %d is killed and PostgreSQL crashes at the same moment; both are down for %v, and PostgreSQL recovers for %v",
		a.Relay, a.Down, a.Recovery)
}

func (a Blackout) do(w *world) {
	Kill{Relay: a.Relay, Down: a.Down}.do(w)
	Crash{Down: a.Down, Recovery: a.Recovery}.do(w)
}

// Unplug disconnects a running relay from PostgreSQL, so that another may become the leader.
type Unplug struct {
	Relay int
	For   time.Duration
}

func (a Unplug) String() string {
	return fmt.Sprintf("relay %d cannot reach PostgreSQL for %v", a.Relay, a.For)
}

func (a Unplug) do(w *world) {
	host := w.host(a.Relay)
	if host == "" {
		return
	}
	w.unplug(host, true)
	w.later(a.For, func() { w.unplug(host, false) })
}

func (w *world) unplug(host string, on bool) {
	w.mu.Lock()
	w.unplugged[host] = on
	w.mu.Unlock()
	if on {
		for _, l := range w.postgresLinks(host) {
			l.Reset()
		}
	}
}
