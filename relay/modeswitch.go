package relay

import (
	"context"
	"log/slog"
	"sync/atomic"
	"time"

	"github.com/jackc/pglogrepl"
	"github.com/prometheus/client_golang/prometheus"

	"walrelay/delivery"
	"walrelay/polling"
	"walrelay/postgres"
	"walrelay/postgres/table"
	"walrelay/relay/control"
	"walrelay/relay/monitor"
	"walrelay/replication"
	"walrelay/replication/slotlifecycle"
)

// switchGrace is how long the relay stays ready after a switch.
const switchGrace = 15 * time.Second

// modeState is the mode in which rows are read.
type modeState struct {
	mode  Mode
	since time.Time
	why   *postgres.ModeError // why streaming is impossible; nil if no obstacle is known
}

// justSwitched reports whether the mode changed within switchGrace. Startup does not count.
func (s modeState) justSwitched() bool { return !s.since.IsZero() && time.Since(s.since) < switchGrace }

// activeMode holds the current modeState. Only modeSwitch changes it, and any goroutine may read it.
type activeMode struct{ state atomic.Pointer[modeState] }

func newActiveMode(configured Mode) *activeMode {
	a := new(activeMode)
	a.set(modeState{mode: WAL})
	if configured == Polling {
		a.set(modeState{mode: Polling})
	}
	return a
}

func (a *activeMode) get() modeState  { return *a.state.Load() }
func (a *activeMode) set(s modeState) { a.state.Store(&s) }
func (a *activeMode) polls() bool     { return a.get().mode == Polling }

// modeSwitch switches between streaming and polling. If walrelay_state is available, neither
// republishes a row that the other has published (docs/concepts/how-it-works.md#streaming-and-polling).
//
// RELAY_MODE=polling never streams. RELAY_MODE=wal polls only to publish rows that predate a new
// slot. RELAY_MODE=auto also polls while streaming is impossible.
//
// A switch releases and retakes the advisory lock, so the relay may become a standby.
type modeSwitch struct {
	configured Mode
	retry      time.Duration // REPLICATION_RETRY_INTERVAL
	member     *control.Options
	memory     *delivery.Memory
	outbox     *table.Outbox
	queries    queries
	log        *slog.Logger

	wal       *replication.Source       // nil with RELAY_MODE=polling
	lifecycle *slotlifecycle.Controller // nil like wal
	poll      *polling.Source
	pause     *pause

	active           *activeMode
	changes          *prometheus.CounterVec
	lastPrepareError string // only prepareStream uses it, to log each error once in a row
}

// canStream reports whether RELAY_MODE allows streaming.
func (m *modeSwitch) canStream() bool { return m.configured != Polling }

// change makes the switch that decideMode has derived from err, unless that is a fallback which the relay may not take.
func (m *modeSwitch) change(ctx context.Context, to Mode, why *postgres.ModeError, err error) (switched bool, _ fallback) {
	switch {
	case to == WAL:
		m.log.Info("following the WAL")
		m.switchTo(WAL, "recovered", nil)
	case why == nil:
		m.log.Info("polling first", "reason", err)
		m.switchTo(Polling, "backlog", nil)
	default:
		if verdict := m.prepareFallback(ctx, why); verdict != fallbackAllowed {
			return false, verdict
		}
		m.fallBack(ctx, why)
	}
	return true, fallbackAllowed
}

func (m *modeSwitch) switchTo(to Mode, cause string, why *postgres.ModeError) {
	m.active.set(modeState{mode: to, since: time.Now(), why: why})
	m.changes.WithLabelValues(string(to), cause).Inc()
}

// startOver follows a change of the shard count. It ends the term, because relays with another count may publish
// older events of the same keys.
func (m *modeSwitch) startOver() {
	m.memory.Leadership.EndTerm()
	if m.canStream() {
		m.wal.Forget()
		m.active.set(modeState{mode: WAL})
	}
}

// streamed returns how far the stream has been read, and false while the relay polls.
func (m *modeSwitch) streamed() (pglogrepl.LSN, bool) {
	if m.active.polls() {
		return 0, false
	}
	lsn, _ := m.wal.Received()
	return lsn, true
}

// explain returns the reason for a mode, for an operator.
func (m *modeSwitch) explain(s modeState) string {
	switch {
	case s.mode == m.configured:
		return "RELAY_MODE=" + string(s.mode)
	case s.mode == WAL:
		return "RELAY_MODE=auto streams whenever possible"
	case s.why != nil:
		return s.why.Reason
	}
	return "publishing pending rows from the table before streaming"
}

// describe adds what is known of the slot and the stream, in either mode.
func (m *modeSwitch) describe(s *monitor.Snapshot) {
	if !m.canStream() {
		s.Gap = m.poll.LastGap()
		return
	}

	s.Slot.Status, s.Slot.OverLimit = m.lifecycle.LastKnown.Status()
	s.SettledLSN = m.wal.Stats().SettledLSN
	s.Gap = m.lifecycle.Gaps.Last()
	s.CommitToAck = m.wal.Latency()
	s.KeptRows = m.wal.KeptRows()
	s.WALOnly = m.lifecycle.Deletes.WALOnly()
}
