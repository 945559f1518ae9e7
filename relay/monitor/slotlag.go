package monitor

import (
	"context"
	"fmt"
	"time"

	"walrelay/internal/timing"
	"walrelay/postgres"
	"walrelay/postgres/slot"
	"walrelay/postgres/state"
)

// An event can wait without a pending row: with RELAY_AFTER_PUBLISH=keep, as a logical message, or
// after its writer has deleted the row. Only the slot shows that, by not reaching the end of the WAL.

const (
	// behindAfter is a lag that no healthy slot has. An idle relay confirms unrelated WAL only every
	// few seconds, and PostgreSQL can take 15 s to flush the end of a record.
	behindAfter = 30 * time.Second

	// lateAfter is a delay of the stream that makes the sampler ask PostgreSQL for the reason.
	lateAfter = 2 * time.Second

	// maxReadingAge is how long a reading of the slot is taken to describe the present.
	maxReadingAge = 15 * time.Second

	// peekRecheckDelay gives a relay that was idle the time to confirm new WAL.
	peekRecheckDelay = 3 * time.Second
)

// slotLag is the lag of a slot in time, as of SlotState.At.
type slotLag struct {
	Unconfirmed time.Duration // age of the oldest WAL that the slot has not confirmed
	Unpublished time.Duration // the same for WAL that can hold an event; at most Unconfirmed
	Unreceived  time.Duration // the same for WAL that the stream has not delivered; 0 unless this relay streams
	Cause       slot.Stall    // zero unless needsCause
}

func (l slotLag) needsCause() bool { return l.Unconfirmed >= behindAfter || l.Unreceived >= lateAfter }

// late returns by how much PostgreSQL delays the stream, or 0. Old WAL that has not arrived is no proof of that:
// the relay may have stopped reading, or PostgreSQL may not have flushed it. In both cases the walsender is idle.
func (l slotLag) late() time.Duration {
	if l.Unreceived < lateAfter || l.Cause.Text == "" {
		return 0
	}
	return l.Unreceived
}

// measureSlot sets s.SlotLag, unless the table shows all that waits and no relay reads the slot. A
// slot that is left over while the relay polls therefore has no lag in time.
func (smp *sampler) measureSlot(ctx context.Context, s *sample, snap Snapshot) error {
	s.WALOnly = smp.keeps(s) || snap.WALOnly || !snap.streaming() && smp.shows(s) == state.ShowsSome
	if s.Slot == nil || s.Slot.Current == 0 {
		if s.Failed[slotStatus] == nil {
			smp.wal = queueClock{}
		}
		return nil
	}

	status := s.Slot.Status
	smp.wal.observe(status.At, uint64(status.Current), uint64(status.ConfirmedFlush))

	unread := status.ActivePID == 0 || status.Unfinished()
	if unread && (!s.WALOnly || smp.pollingOnly) {
		return nil
	}

	published := status.ConfirmedFlush
	if snap.streaming() { // the slot does not advance while walrelay_state is locked
		published = max(published, snap.SettledLSN)
	}

	s.SlotLag = &slotLag{Unconfirmed: smp.wal.age(status.At, uint64(status.ConfirmedFlush)), Unpublished: smp.wal.age(status.At, uint64(published))}
	if snap.streaming() {
		s.SlotLag.Unreceived = smp.wal.age(snap.Received.At, uint64(snap.Received.LSN))
	}
	if !s.SlotLag.needsCause() {
		smp.stalls = slot.StallFinder{}
		return nil
	}

	return smp.findCause(ctx, s.SlotLag)
}

// findCause tolerates a role that may not read the statistics, because the lag matters more.
func (smp *sampler) findCause(ctx context.Context, lag *slotLag) (err error) {
	lag.Cause, err = smp.stalls.Find(ctx, smp.conn, smp.slots.Names.Slot())
	if postgres.IsRefused(smp.conn, err) {
		return nil
	}
	return err
}

// slotLagNow returns s.SlotLag with the time that has passed since the reading.
func (s *sample) slotLagNow() (lag slotLag) {
	if s.SlotLag == nil {
		return lag
	}

	lag = *s.SlotLag
	passed := min(time.Since(s.Slot.At), maxReadingAge)
	for _, d := range []*time.Duration{&lag.Unconfirmed, &lag.Unpublished} {
		if *d > 0 {
			*d += passed
		}
	}
	return lag
}

// slotToDo explains a late stream, and a slot that has lagged for a minute or cannot catch up without an operator.
func (s *sample) slotToDo(snap Snapshot) []ToDo {
	switch lag := s.slotLagNow(); {
	case !s.Paused.Since.IsZero(), !s.HasLeader: // those have their own entries
	case snap.KafkaErr != nil && !lag.Cause.Lasting: // so has that
	case lag.Unconfirmed >= stalledAfter, lag.Cause.Lasting:
		why := s.lagCause(snap)
		return []ToDo{{fmt.Sprintf("The slot has been lagging for %v: %s", lag.Unconfirmed.Round(time.Second), why.Text), why.Command}}
	case lag.late() > 0 && !snap.restartsForTopic():
		return []ToDo{{fmt.Sprintf("The stream is late by %v%s: %s", lag.late().Round(time.Second), s.waitingText(), lag.Cause.Text), lag.Cause.Remedy}}
	}
	return nil
}

// waitingText returns a clause on the events that wait for a late stream, if the table shows them.
func (s *sample) waitingText() string {
	switch {
	case !s.sized() || s.WALOnly:
		return ""
	case s.Pending == 0:
		return ", but no event is waiting"
	case s.Pending == 1:
		return ", and 1 event is waiting"
	}
	return fmt.Sprintf(", and %d events are waiting", s.Pending)
}

// lagCause returns the most likely reason why the slot does not advance.
func (s *sample) lagCause(snap Snapshot) ToDo {
	delays := delayCauses(snap, s)
	switch cause := s.SlotLag.Cause; {
	case len(delays) > 0 && !cause.Lasting && (cause.Text == "" || snap.restartsForTopic()):
		return delays[0]
	case snap.awaitsKafka(), len(snap.UnavailableTopics) > 0:
		return ToDo{stallCause(snap, s), "walrelay doctor"}
	case cause.Text != "":
		return ToDo{cause.Text, cause.Remedy}
	case !snap.Progress.Leader && snap.sessionErrorLasts() && !snap.Standby:
		return ToDo{"last session: " + snap.Progress.SessionError.Text, "walrelay doctor"}
	case s.Slot.ActivePID == 0:
		return ToDo{"no relay is streaming from it", "read the leader's log"}
	case !snap.Progress.Leader:
		return ToDo{"the leader has not confirmed it",
			fmt.Sprintf("run walrelay status on the leader; if there is none, PostgreSQL's walsender (pid %d) hangs and holds the lock", s.Slot.ActivePID)}
	case snap.lockedFor() >= sampleInterval:
		return ToDo{"a lock keeps the relay from marking or deleting a published row", "walrelay doctor  # names the transaction"}
	case snap.Progress.Counts.InFlight > 0, snap.Progress.Counts.Unsettled > 0:
		return ToDo{"the relay is working through a backlog", "walrelay status --watch  # shows whether the lag shrinks"}
	}

	if silent := time.Since(snap.LastMessage); !snap.LastMessage.IsZero() && silent >= behindAfter {
		return ToDo{fmt.Sprintf("PostgreSQL's walsender has sent nothing for %v, and shows no reason", silent.Round(time.Second)),
			fmt.Sprintf("ps -p %d -o stat,cmd  # on the database's host; if that process is running, check the network", s.Slot.ActivePID)}
	}

	return unknownCause
}

var unknownCause = ToDo{"the cause is unknown", "read the relay's log, and run walrelay doctor"}

// predatesStream reports whether the sample has an old lag that a new stream has had no time to confirm, as after a pause.
func (s *sample) predatesStream(snap Snapshot) bool {
	young := snap.streaming() && time.Since(snap.Progress.Since) < maxReadingAge && s.Slot.At.Sub(snap.Progress.Since) < sampleInterval
	return young && s.SlotLag.needsCause() && (s.Slot.ActivePID == 0 || s.lagCause(snap) == unknownCause)
}

// SlotStalled begins the ToDo of Peek for a slot that has not advanced for a minute.
const SlotStalled = "The slot is lagging"

// peekSlot reports a stalled slot without a series of samples. The leader stores its position before it
// advances the slot, so the time of that write shows since when it has not.
func (smp *sampler) peekSlot(ctx context.Context, s *sample) ([]ToDo, error) {
	if s.SlotLag == nil || s.Slot.lag() == 0 || !s.HasLeader || !s.Paused.Since.IsZero() || !smp.readable.state {
		return nil, nil
	}

	age, err := state.SlotOf(&smp.outbox).Age(ctx, smp.conn)
	if err != nil {
		return nil, err
	}
	if age < stalledAfter {
		return nil, nil
	}

	if err := timing.Sleep(ctx, peekRecheckDelay); err != nil {
		return nil, err
	}
	later, err := smp.slots.Status(ctx, smp.conn)
	if err != nil {
		return nil, err
	}
	if later.ConfirmedFlush != s.Slot.ConfirmedFlush {
		return nil, nil
	}

	err = smp.findCause(ctx, s.SlotLag)
	why := s.lagCause(Snapshot{})
	return []ToDo{{fmt.Sprintf("%s, and last advanced %v ago: %s", SlotStalled, age.Round(time.Second), why.Text), why.Command}}, err
}
