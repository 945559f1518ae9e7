package replication

import (
	"fmt"
	"sync/atomic"
	"time"

	"github.com/jackc/pglogrepl"

	"walrelay/checkpoint"
	"walrelay/postgres/walsender"
)

// State is a snapshot of the source for readiness checks and metrics.
type State struct {
	Phase        Phase
	Since        time.Time
	ActiveUntil  time.Time // when it last left a phase other than stopped and connecting
	LastMessage  time.Time // when the last message arrived from the server
	statusSentAt time.Time // when the last status update was sent
	full         bool      // the in-flight limit is reached, so the stream is not being read

	received pglogrepl.LSN // as of statusSentAt
	tracker  *checkpoint.Tracker
}

// Phase is a stage in the life cycle of a session.
type Phase string

const (
	PhaseStopped    Phase = "stopped"
	PhaseConnecting Phase = "connecting"
	PhaseStandby    Phase = "standby" // another relay holds the lock
	PhaseCopying    Phase = "copying" // rows that the slot does not hold are published from the table
	PhaseStreaming  Phase = "streaming"
)

// Active reports whether a session is established.
func (p Phase) Active() bool { return p != PhaseStopped && p != PhaseConnecting }

// status holds the State, which a session changes and any goroutine reads.
type status struct {
	atomic.Pointer[State]
	interval time.Duration // Config.StatusInterval
}

func (s *status) setPhase(p Phase) {
	s.update(func(next *State) {
		if next.Phase != p {
			if next.Phase.Active() {
				next.ActiveUntil = time.Now()
			}
			silent := !next.full && time.Since(next.LastMessage) > 2*pingAfter+s.interval // a full session does not read
			if next.Phase == PhaseStreaming && silent {
				next.ActiveUntil = next.LastMessage // the outage began with the silence
			}
			next.Phase = p
			next.Since = time.Now()
		}
	})
}

// update changes the state atomically. change may run more than once.
func (s *status) update(change func(*State)) {
	for {
		old := s.Load()
		next := *old
		change(&next)
		if s.CompareAndSwap(old, &next) {
			return
		}
	}
}

// State returns the current state.
func (src *Source) State() State { return *src.status.Load() }

// Received returns the LSN up to which the stream had been read at a recent time.
func (src *Source) Received() (pglogrepl.LSN, time.Time) {
	current := src.status.Load()
	return current.received, current.statusSentAt
}

// MessageInterval returns how often a healthy stream renews State.LastMessage, or 0 if no stream is being read.
func (src *Source) MessageInterval() time.Duration {
	if current := src.status.Load(); current.Phase != PhaseStreaming || current.full {
		return 0
	}
	return pingAfter + 2*src.status.interval // one status update requests a reply, and the next records it
}

// Ready returns nil if the relay is a standby, is publishing from the table, or has recently
// exchanged messages with the walsender. Without a session, it reports the time since downSince.
func (src *Source) Ready(downSince time.Time) error {
	current := src.State()
	now := time.Now()
	switch current.Phase {
	case PhaseStandby, PhaseCopying:
		return nil
	case PhaseStreaming:
		if silent := now.Sub(current.statusSentAt); silent > src.status.interval+walsender.WriteTimeout {
			return fmt.Errorf("no status update was sent to PostgreSQL for %v", silent.Round(time.Second))
		}
		if silent := now.Sub(current.LastMessage); silent > 2*minSenderTimeout && !current.full {
			return fmt.Errorf("no message from PostgreSQL for %v", silent.Round(time.Second))
		}
		return nil
	}
	return fmt.Errorf("not streaming: %s for %v", current.Phase, now.Sub(downSince).Round(time.Second))
}

// Stats returns the tracker statistics of the current or last session.
func (src *Source) Stats() checkpoint.Stats {
	if t := src.status.Load().tracker; t != nil {
		return t.Stats()
	}
	return checkpoint.Stats{}
}

// Oldest returns the oldest unacknowledged row of the current or last session, if any.
func (src *Source) Oldest() (row checkpoint.Row, ok bool) {
	if t := src.status.Load().tracker; t != nil {
		return t.Oldest()
	}
	return checkpoint.Row{}, false
}
