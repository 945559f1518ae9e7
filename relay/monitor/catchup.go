package monitor

import (
	"time"

	"walrelay/replication"
)

const (
	// catchUpGrace is how long a relay counts as catching up after it has resumed, or after its backlog was seen to
	// shrink. The slot and the table are each read every 5 s, so that it takes this long to see progress.
	catchUpGrace = 15 * time.Second

	// reconnectGrace is how long the Kafka client may take to resend its records after an outage.
	reconnectGrace = 10 * time.Second
)

// behindBy returns the age of the backlog, or 0 if it is ordinary traffic.
func (s *sample) behindBy() (age time.Duration) {
	if s.Pending > 0 && s.Oldest >= sampleInterval {
		age = s.Oldest
	}
	if s.SlotLag != nil && s.SlotLag.needsCause() {
		age = max(age, s.SlotLag.Unconfirmed)
	}
	return age
}

// follow sets the fields that depend on the previous sample. Other traffic makes the number of pending rows vary while one
// row is stuck. So as long as the oldest row only ages, the backlog shrinks only if it is smaller than ever since.
func (s *sample) follow(previous *sample) {
	aged := previous.Pending > 0 && previous.published() && s.Oldest > previous.Oldest+s.At.Sub(previous.At)-time.Second
	s.Fewest = s.Pending
	if aged && previous.sized() {
		s.Fewest = min(s.Pending, previous.Fewest)
	}

	s.Stuck = aged && s.Fewest >= previous.Fewest
	s.GainedAt = s.gainedAt(previous)
}

// gainedAt returns when the samples last showed that a backlog shrinks, or that a pause, an outage or the lack of
// a leader has ended. It is zero if that was before the present backlog.
func (s *sample) gainedAt(previous *sample) time.Time {
	fewerRows := s.sized() && previous.sized() && s.Pending < previous.Pending && !s.Stuck
	lessWAL := s.SlotLag != nil && previous.SlotLag != nil && previous.SlotLag.needsCause() && s.Slot.lag() < previous.Slot.lag()
	wasStopped := !previous.At.IsZero() && !previous.published()

	switch {
	case !s.published():
		return time.Time{}
	case wasStopped, s.AfterOutage:
		return s.At
	case previous.behindBy() == 0:
		return time.Time{}
	case fewerRows, lessWAL:
		return s.At
	}
	return previous.GainedAt
}

// published reports whether the outbox has a leader that is not paused.
func (s *sample) published() bool { return s.HasLeader && s.Paused.Since.IsZero() }

// catchingUp reports whether there is a backlog that shrinks or has only just begun to be published, and no obstacle was seen.
func (s *sample) catchingUp(snap Snapshot) bool {
	if s.behindBy() == 0 || !s.published() || s.obstructed(snap) {
		return false
	}
	if time.Since(s.GainedAt) < catchUpGrace+s.Pause+s.Took {
		return true
	}

	resumed := lastOf(snap.startedAt(), snap.KafkaSince)
	early := time.Since(resumed) < catchUpGrace || (s.At.Sub(resumed) < catchUpGrace && snap.flows()) // the next sample can be late
	inherited := early && s.At.Add(-s.behindBy()).Before(resumed)
	cleared := s.Pending > 0 && !s.Stuck && snap.Progress.Published-s.Published >= s.Pending // since the sample
	return !snap.Standby && (inherited || cleared)
}

// obstructed reports whether the relay has seen something that keeps it from catching up.
func (s *sample) obstructed(snap Snapshot) bool {
	disconnected := snap.SourceErr != nil || snap.KafkaErr != nil
	topicWaits := len(snap.UnavailableTopics) > 0 || len(delayCauses(snap, s)) > 0
	slotBlocked := s.SlotLag != nil && s.SlotLag.Cause.Lasting
	return disconnected || topicWaits || slotBlocked || snap.awaitsKafka() || snap.lockedFor() >= sampleInterval
}

// startedAt returns when the current phase began, or the pause in it ended.
func (s *Snapshot) startedAt() time.Time {
	if s.UnpausedAt == nil {
		return s.Progress.Since
	}
	return lastOf(s.Progress.Since, *s.UnpausedAt)
}

// flows reports whether Kafka has recently acknowledged a record.
func (s *Snapshot) flows() bool { return time.Since(s.LastAck) < stallGrace }

// awaitsKafka reports whether a record has waited long, and not merely for an outage that is over.
func (s *Snapshot) awaitsKafka() bool {
	if s.flows() { // the records of a backlog wait for each other
		return min(s.OldestInFlight, time.Since(s.KafkaSince)) >= behindAfter
	}
	return s.OldestInFlight >= sampleInterval && time.Since(s.KafkaSince) >= reconnectGrace
}

// updated returns the sample with what the relay has learned since about the advisory lock and the pause.
func (s sample) updated(snap Snapshot) *sample {
	p := snap.Progress
	holdsLock := p.Leader || snap.Switching || snap.PausedSince != nil || snap.Phase == string(replication.PhaseCopying)
	foundHeld := snap.Standby && p.LastContact.After(s.At) && s.Sharding.mismatch == nil
	if !s.HasLeader && (holdsLock || foundHeld) {
		s.HasLeader = true
		s.GainedAt = s.At
	}

	switch {
	case snap.PausedSince != nil:
		s.Paused.Since = *snap.PausedSince
	case snap.UnpausedAt != nil && snap.UnpausedAt.After(s.At):
		s.Paused.Since = time.Time{}
	}

	return &s
}
