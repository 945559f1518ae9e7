package monitor

import "time"

// lagSource is what shows the backlog in one sample.
type lagSource int

const (
	noSource   lagSource = iota
	drained              // no row is pending
	inStream             // the events in flight stand for the backlog
	inTable              // the first pending rows were read
	unreadable           // the query for them failed
)

// waiting is a number of events, and a time for which the oldest of them has waited at least.
type waiting struct {
	events int64
	age    time.Duration
}

func (w waiting) atLeast(other waiting) waiting {
	return waiting{max(w.events, other.events), max(w.age, other.age)}
}

// lagInputs is all that one sample knows about the backlog.
type lagInputs struct {
	source lagSource

	table    waiting       // the pending rows, by backlogClock
	dated    bool          // the clock can tell their age
	partial  bool          // the query can miss old rows
	firstFor time.Duration // how long the same row has been the first
	inFlight waiting       // what this relay has produced and Kafka has not acknowledged
	stuck    waiting       // the previous sample's backlog, if this leader has published nothing since
	watched  bool          // the previous sample knew the lag, or events were published since

	walOnly     bool          // events can wait without a pending row
	streaming   bool          // this relay reads the slot
	slotUnknown bool          // the query for the slot failed
	unpublished time.Duration // the age of the oldest WAL that can hold an event
}

// chooseLag decides what a sample reports. Each fact is a lower bound, so the result is the highest that applies.
// If counted is false, not even the presence of a backlog is known. If dated is false, w.age must not be reported:
// the events were committed while nobody watched, and may be far older.
func chooseLag(f lagInputs) (w waiting, counted, dated bool) {
	counted = true
	switch f.source {
	case noSource:
		return waiting{}, false, false
	case inStream:
		w = f.inFlight.atLeast(waiting{age: f.firstFor})
	case inTable:
		w = f.table.atLeast(waiting{age: f.firstFor})
		// The query can miss old rows that wait for their topic, and the application may have deleted them.
		if f.partial || f.inFlight.age >= sampleInterval {
			w = w.atLeast(f.inFlight)
		}
	case unreadable:
		w = f.inFlight.atLeast(f.stuck)
		counted = w.events > 0
	}

	if f.walOnly && counted {
		if f.streaming && f.inFlight.events > w.events {
			w = w.atLeast(f.inFlight)
		}

		slotLags := f.unpublished >= behindAfter
		if slotLags && w.events > 0 {
			w.age = max(w.age, f.unpublished)
		}

		// WAL that has not arrived may or may not hold events.
		counted = w.events > 0 || !slotLags && !f.slotUnknown
	}

	dated = f.watched
	if f.table.events > 0 {
		dated = f.dated
	}

	return w, counted, counted && (dated || w.events == 0 || w.age >= stallGrace)
}

// setBacklog stores the result of chooseLag.
func (s *sample) setBacklog(w waiting, counted, dated bool) {
	s.Pending = w.events
	s.Oldest = w.age
	s.Counted = counted
	s.Undated = counted && !dated
}

// lagKnown reports whether s.Oldest may be reported.
func (s *sample) lagKnown() bool { return s.Counted && !s.Undated }
