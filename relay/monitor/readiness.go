package monitor

import (
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"walrelay/sink"
	"walrelay/sink/topicdelay"
)

// stallDetector measures how long rows have been pending without any acknowledgement from Kafka.
type stallDetector struct {
	mu struct {
		sync.Mutex
		published    int64
		acked        time.Time // last acknowledgement; zero if none
		pendingSince time.Time // when pending rows were first seen since the last acknowledgement, or zero
	}
}

const (
	// stalledAfter is how long a stall may last before the relay becomes unready.
	stalledAfter = time.Minute

	// stallGrace is how long a row must be known to have waited before an estimate of its age counts.
	stallGrace = 2 * sampleInterval
)

// observePublished records the total number of acknowledged events, and reports whether it has changed.
func (d *stallDetector) observePublished(now time.Time, published int64) bool {
	d.mu.Lock()
	defer d.mu.Unlock()

	if published == d.mu.published {
		return false
	}

	d.mu.published = published
	d.mu.acked = now
	d.mu.pendingSince = time.Time{}
	return true
}

// observePending records whether the sample that started at began found pending rows.
func (d *stallDetector) observePending(began time.Time, rows bool) {
	d.mu.Lock()
	defer d.mu.Unlock()

	switch {
	case !rows:
		d.mu.pendingSince = time.Time{}
	case d.mu.pendingSince.IsZero() && began.After(d.mu.acked):
		d.mu.pendingSince = began
	}
}

// duration returns the length of the current stall, or 0. oldest, the age of the oldest pending
// row, reveals a stall that began before this process started.
func (d *stallDetector) duration(now time.Time, oldest time.Duration) time.Duration {
	d.mu.Lock()
	defer d.mu.Unlock()

	if d.mu.pendingSince.IsZero() || now.Sub(d.mu.pendingSince) < stallGrace {
		return 0
	}

	since := now.Add(-oldest)
	if since.After(d.mu.pendingSince) {
		since = d.mu.pendingSince
	}
	if since.Before(d.mu.acked) {
		since = d.mu.acked
	}

	return now.Sub(since)
}

func (d *stallDetector) lastAcked() time.Time {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.mu.acked
}

// Ready returns nil if the source is healthy, Kafka is reachable and delivery has not stalled.
func (m *Monitor) Ready() error { return m.ready(m.snapshot()) }

func (m *Monitor) ready(snap Snapshot) error {
	switch {
	case snap.SourceErr != nil && snap.sessionErrorLasts():
		return fmt.Errorf("%w; last session: %s", snap.SourceErr, snap.Progress.SessionError.Text)
	case snap.SourceErr != nil:
		return snap.SourceErr
	case snap.KafkaErr != nil:
		return snap.KafkaErr
	case snap.Standby:
		if s := m.current(); s != nil && s.Sharding.mismatch != nil {
			return s.Sharding.mismatch
		}
		return nil // the leader reports stalls
	}

	stalled := snap.OldestInFlight
	rows := int64(snap.Progress.Counts.InFlight)
	s := m.current()
	if s != nil {
		stalled = max(stalled, m.stall.duration(time.Now(), m.lag(s)))
		rows = max(rows, s.Pending)
	}
	if stalled < stalledAfter || rows == 0 {
		return m.streamStall(snap, s)
	}

	pending := "1 row is pending"
	if rows > 1 {
		pending = fmt.Sprintf("%d rows are pending", rows)
	}
	if s != nil && s.Counted && !s.sized() {
		pending = "at least " + pending
	}

	return fmt.Errorf("nothing was acknowledged for %v while %s: %s", stalled.Round(time.Second), pending, stallCause(snap, s))
}

// streamStall returns an error if events may have been waiting in the WAL, where no count finds them.
func (m *Monitor) streamStall(snap Snapshot, s *sample) error {
	if s == nil || !s.WALOnly {
		return nil
	}

	stalled := min(s.slotLagNow().Unpublished, time.Since(m.stall.lastAcked()))
	if stalled < stalledAfter {
		return nil
	}
	return fmt.Errorf("nothing was acknowledged for %v while the slot is lagging, so events may be waiting: %s", stalled.Round(time.Second), stallCause(snap, s))
}

// stallCause returns the most likely cause of a stall. s may be nil.
func stallCause(snap Snapshot, s *sample) string {
	delays := delayCauses(snap, s)
	switch last := snap.LastRejection; {
	case snap.PausedSince != nil:
		return fmt.Sprintf("paused by an operator since %s: walrelay resume", snap.PausedSince.UTC().Format(time.RFC3339))
	case time.Since(last.At) < stalledAfter && last.At.After(snap.KafkaSince):
		return describeFailure(last)
	case len(snap.UnavailableTopics) > 0:
		return "topic is missing or not writable: " + topicdelay.List(slices.Sorted(maps.Keys(snap.UnavailableTopics)))
	case len(delays) > 0:
		return delays[0].Text
	case snap.DownSince != nil && snap.sessionErrorLasts():
		return "last session: " + snap.Progress.SessionError.Text
	case time.Since(snap.startedAt()) < sampleInterval:
		return "a new session has only just begun"
	case snap.Progress.Leader && time.Since(snap.KafkaSince) < reconnectGrace:
		return "kafka has only just become reachable"
	case snap.awaitsKafka():
		return "kafka does not respond to produce requests"
	case snap.Progress.Counts.InFlight > 0:
		return "the relay has read them, and awaits their acknowledgement"
	case s != nil && s.SlotLag != nil && s.SlotLag.Cause.Text != "":
		return s.SlotLag.Cause.Text
	case snap.sessionErrorLasts():
		return "last session: " + snap.Progress.SessionError.Text
	}
	return "the relay is not reading them: see its log"
}

// describeFailure names the server that has failed an attempt to publish, and how.
func describeFailure(f sink.Refusal) string {
	switch {
	case f.Reason == sink.Unreachable:
		return "a kafka broker is unreachable: " + f.Text
	case f.Reason == "schema_registry":
		return "the schema registry fails for topic " + f.Topic + ": " + f.Text
	case f.Topic != "":
		return "kafka refuses records of topic " + f.Topic + ": " + f.Text
	}
	return "kafka refuses records: " + f.Text
}
