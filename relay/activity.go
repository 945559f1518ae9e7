package relay

import (
	"time"

	"walrelay/delivery"
	"walrelay/postgres/leader"
	"walrelay/relay/admission"
	"walrelay/relay/control"
)

// activity tells other goroutines what the loop is doing. It does no I/O, and changes nothing.
type activity struct {
	sources     map[Mode]source // those that RELAY_MODE allows
	active      *activeMode
	pause       *pause
	settings    *admission.SettingsGate
	member      *control.Options
	waitContact *delivery.WaitContact
	createdAt   time.Time
}

func (a *activity) source() source { return a.sources[a.active.get().mode] }

// isLeader reports whether this relay is streaming or polling.
func (a *activity) isLeader() bool { return a.source().state().leads }

// isStandby reports whether the relay leaves the table to another, or waits at the gate.
func (a *activity) isStandby() bool { return a.view().Standby }

// phaseSince returns when the active source entered its current phase.
func (a *activity) phaseSince() time.Time { return a.source().state().since }

// view returns the state of the active source for metrics.
func (a *activity) view() delivery.View {
	mode := a.active.get().mode
	if a.member.Unassigned() || a.settings.Waiting() != nil {
		return delivery.View{Mode: string(mode), Standby: true}
	}
	return delivery.View{Mode: string(mode), Standby: a.sources[mode].state().standby, Counts: a.sources[mode].counts()}
}

// lastActive returns when the relay last had a session in either mode, or else when it was created.
// Unlike phaseSince, it does not change with each failed attempt to connect.
func (a *activity) lastActive() time.Time {
	if last := a.waitContact.Last(); !last.IsZero() {
		return last // the session may have outlasted the server
	}

	last := later(a.createdAt, a.pause.endedAt.Load())
	for _, src := range a.sources {
		last = later(last, new(src.state().activeUntil))
	}
	return last
}

// downSince returns the start of the current outage, or nil if the relay has a session or needs none.
func (a *activity) downSince() *time.Time {
	if a.pause.active() || a.member.Unassigned() {
		return nil
	}
	for _, src := range a.sources {
		if src.state().connected {
			return nil
		}
	}
	return new(a.lastActive())
}

// contact returns the values of monitor.Progress.LastContact and ContactInterval.
func (a *activity) contact() (last time.Time, interval time.Duration) {
	last = later(a.waitContact.Last(), a.pause.absentAt.Load())
	waits := a.pause.active()
	for _, src := range a.sources {
		st := src.state()
		last = later(last, &st.lastMessage)
		waits = waits || st.standby
	}

	switch {
	case a.member.Pooled != nil: // it waits for its turn
		return last, 0
	case waits:
		return last, max(leader.RetryInterval, pauseCheckInterval)
	}
	return last, a.source().messageInterval()
}

// later returns the later of two times, of which the second is optional.
func later(t time.Time, other *time.Time) time.Time {
	if other != nil && other.After(t) {
		return *other
	}
	return t
}
