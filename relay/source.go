package relay

import (
	"context"
	"errors"
	"time"

	"golang.org/x/sync/errgroup"

	"walrelay/delivery"
	"walrelay/internal/panics"
	"walrelay/polling"
	"walrelay/postgres/leader"
	"walrelay/relay/monitor"
	"walrelay/replication"
)

// source reads rows in one mode. Only the loop calls run and checkDiscarded. The other methods are safe for concurrent use.
type source interface {
	// run runs one session. Cancelling stopCtx ends it gracefully, and cancelling abortCtx immediately.
	run(stopCtx, abortCtx context.Context) error

	// checkDiscarded reports whether an operator has discarded a poison event, and otherwise adds the remedy to the error.
	checkDiscarded(context.Context, *delivery.PoisonError) (bool, error)

	state() sourceState
	counts() delivery.Counts
	ready(downSince time.Time) error
	messageInterval() time.Duration // how often the session expects a message from PostgreSQL; 0 if it expects none
	describe(*monitor.Snapshot, modeState)
}

// sourceState is the phase of a source's current session.
type sourceState struct {
	connected   bool // a session is established
	standby     bool
	leads       bool // it is streaming or polling
	since       time.Time
	activeUntil time.Time // when it was last connected
	lastMessage time.Time
}

// streamSource is the source of WAL mode.
type streamSource struct {
	wal     *replication.Source
	poll    *polling.Source // a streaming session also publishes from the table
	prelude prelude
}

func (s *streamSource) run(stopCtx, abortCtx context.Context) error {
	o, err := s.wal.Open(stopCtx)
	if err != nil {
		return err
	}
	defer o.Close()

	if err := s.prelude.beforeStreaming(stopCtx, abortCtx, o); err != nil {
		return err
	}
	return o.Stream(stopCtx, abortCtx)
}

func (s *streamSource) checkDiscarded(ctx context.Context, p *delivery.PoisonError) (bool, error) {
	return s.wal.CheckDiscarded(ctx, p)
}

func (s *streamSource) state() sourceState {
	st := s.wal.State()
	return sourceState{connected: st.Phase.Active(), standby: st.Phase == replication.PhaseStandby, leads: st.Phase == replication.PhaseStreaming,
		since: st.Since, activeUntil: st.ActiveUntil, lastMessage: st.LastMessage}
}

func (s *streamSource) counts() delivery.Counts {
	stats := s.wal.Stats()
	counts := s.poll.Counts()
	counts.InFlight += stats.InFlightRows
	counts.Bytes += stats.InFlightBytes
	counts.Unsettled += stats.Unsettled
	return counts
}

func (s *streamSource) ready(downSince time.Time) error { return s.wal.Ready(downSince) }
func (s *streamSource) messageInterval() time.Duration  { return s.wal.MessageInterval() }

func (s *streamSource) describe(snap *monitor.Snapshot, _ modeState) {
	st := s.wal.State()
	snap.Phase = string(st.Phase)
	snap.LastMessage = st.LastMessage
	if snap.Progress.Leader {
		snap.OldestRow, _ = s.wal.Oldest()
		snap.Received.LSN, snap.Received.At = s.wal.Received()
	}
}

// pollSource is the source of polling mode.
type pollSource struct {
	poll    *polling.Source
	prelude prelude
	pub     *delivery.Kafka
	modes   *modeSwitch
	unseen  *unseenWatch
	woken   func() bool // see polling.Hosting
}

// run polls, and concurrently tries to make streaming possible if RELAY_MODE allows that.
func (s *pollSource) run(stopCtx, abortCtx context.Context) error {
	if !s.modes.canStream() {
		return s.session(stopCtx, abortCtx)
	}

	pollCtx, end := context.WithCancel(stopCtx)
	defer end()

	prepareCtx, stop := context.WithCancel(stopCtx)
	var group errgroup.Group
	group.Go(func() error {
		defer end()
		return panics.Guard(prepareCtx, s.modes.prepareStream)
	})
	group.Go(func() error { return panics.Guard(prepareCtx, s.unseen.run) })

	err := s.session(pollCtx, abortCtx)
	stop()

	failed := group.Wait()
	endedByGroup := err == nil || (failed != nil && errors.Is(err, context.Canceled))
	if endedByGroup && stopCtx.Err() == nil && !callsForStream(err) {
		return failed
	}
	return err
}

func (s *pollSource) session(stopCtx, abortCtx context.Context) error {
	o, err := s.poll.Open(stopCtx)
	if err != nil {
		return err
	}
	defer o.Close()

	from := o.Lender()
	if from.Session.LeavingKeep { // polling would publish the rows of keep again
		return errPrefersWAL
	}
	if err := s.prelude.beforePolling(stopCtx, from); err != nil {
		return err
	}

	if s.modes.expectsHandover() && from.Session.HasState {
		o.ExpectHandover()
	}

	return o.Poll(stopCtx, abortCtx, s.pub.Paused())
}

func (s *pollSource) checkDiscarded(ctx context.Context, p *delivery.PoisonError) (bool, error) {
	return s.poll.CheckDiscarded(ctx, p)
}

func (s *pollSource) state() sourceState {
	st := s.poll.State()
	return sourceState{connected: st.Phase.Active(), standby: st.Phase == polling.PhaseStandby, leads: st.Phase == polling.PhasePolling,
		since: st.Since, activeUntil: st.ActiveUntil, lastMessage: st.LastMessage}
}

func (s *pollSource) counts() delivery.Counts         { return s.poll.Counts() }
func (s *pollSource) ready(downSince time.Time) error { return s.poll.Ready(downSince) }

func (s *pollSource) messageInterval() time.Duration {
	if !s.state().leads {
		return 0
	}
	return s.poll.Interval() + leader.PingInterval
}

func (s *pollSource) describe(snap *monitor.Snapshot, active modeState) {
	st := s.poll.State()
	snap.Phase = string(st.Phase)
	snap.LastMessage = st.LastMessage
	snap.Fallback = active.why
	snap.Table = st.Table()

	snap.Poll = &monitor.Poll{Interval: s.poll.Interval().String(), Notified: snap.Progress.Leader && !st.NotListening, Woken: s.woken()}
	if active.why != nil {
		snap.Poll.Because = active.why.Error()
	}
}
