package replication

import (
	"fmt"
	"hash/maphash"
	"time"

	"walrelay/outbox"
	"walrelay/postgres"
	"walrelay/postgres/state"
)

// Some ORMs insert a row and fill it in before the commit, but the stream has only the insert. With RELAY_MODE=auto, the
// process therefore compares the first event of each type with its row. If that row was filled in, or a later sample was
// (updateCheck), it reads every event of that type from the table. It also compares every event whose payload is NULL,
// because such a draft would delete its key from a compacted topic.

const (
	// maxTypes bounds the memory and the queries if a writer puts an id into the type.
	maxTypes = 4096

	// visibilityWait is how long the first event of a type waits for its transaction to become visible. A commit
	// that waits for a synchronous standby can take any time, and must not stop a stream that needs no table.
	visibilityWait = 2 * time.Second

	// How long the lookup connection stays open after a comparison, and after reading an event that is filled in.
	comparedIdle = 500 * time.Millisecond
	rereadIdle   = time.Minute

	// refusedPauseFactor is the pause after a comparison that the server has refused, as a multiple of its duration or of a second.
	refusedPauseFactor = 5
)

// eventType is a hash of the aggregate type and the event type.
type eventType uint64

var typeSeed = maphash.MakeSeed()

func typeOf(ev *outbox.Event) eventType {
	return eventType(31*maphash.Bytes(typeSeed, ev.AggregateType) + maphash.Bytes(typeSeed, ev.EventType))
}

// typeState is what the comparisons have shown about a type.
type typeState struct {
	filledIn     bool // its events are read from the table
	checked      bool // an event has matched its row, or had none
	emptyChecked bool // so has one whose payload looks like a draft
	undecided    bool // the last comparison has shown neither
	doubted      bool // an event may have been a draft, so all are compared
}

func (t *typeState) needsComparison(ev *outbox.Event) bool {
	return !t.checked || (!t.emptyChecked && looksLikeDraft(ev.Payload))
}

// typeChecks is what the process knows about the types. Only the stream goroutine uses it.
type typeChecks struct {
	states      map[eventType]*typeState
	further     typeState // shared by the types beyond maxTypes
	matched     bool      // an event was inserted complete
	logged      bool      // that a type is filled in
	invisible   bool      // the last comparison has found its transaction invisible, even after visibilityWait
	pausedUntil time.Time // after the server has refused a comparison
}

func (c *typeChecks) stateOf(kind eventType) *typeState {
	known := c.states[kind]
	switch {
	case known != nil:
	case len(c.states) >= maxTypes:
		known = &c.further
	default:
		known = new(typeState)
		c.states[kind] = known
	}
	return known
}

// useCommitted replaces the streamed row with the table's version, if the application has completed that after the insert.
func (s *session) useCommitted(r *streamedRow) error {
	types := &s.source.types
	s.takeSample()
	if s.decoder.Outdated() || s.decoder.RelationID() != s.info.TableOID || !r.id.IsComplete() {
		return nil // refresh has read the row, or the table cannot have it
	}

	kind := types.stateOf(typeOf(r.event))
	habit := s.source.habit.get()
	further := kind == &types.further
	required := kind.filledIn || kind.doubted || (further && habit == state.FillsIn)
	stored, found := s.lookup.takeAhead(r.id, r.event.CreatedAt, s.txn.begin.XID)
	wanted := kind.needsComparison(r.event) || s.isTombstone(r.event)
	if !required && (!wanted || time.Now().Before(types.pausedUntil)) {
		return nil
	}

	s.observeBacklog()
	backlog := !s.live() || s.backlog.includes(s.txn.begin.CommitTime)
	if !found {
		var err error
		stored, err = s.awaitCommitted(r, kind, required)
		if err != nil || stored.unknown {
			return err
		}
	}

	c := circumstances{backlog: backlog, habit: habit, typeComplete: kind.checked && !required, typeFilledIn: kind.filledIn, rowLimit: s.deps.RowLimit}
	if further { // what one of these types has shown must not expose the others to later edits
		c.habit = state.InsertsComplete
		c.typeComplete = true
		c.typeFilledIn = false
	}

	result := stored.classify(r.event, r.fault, c)
	if result == rowEditedLater && c.typeComplete && !further {
		kind.undecided = true
		return nil // a savepoint may have filled it in, which is for a sample to find
	}

	r.compared = true
	s.noteComparison(kind, r, stored, result)
	if result == rowFilledIn || result == rowPossiblyFilledIn {
		r.event = stored.event
		r.fault = stored.fault
		s.window.KeepOrder(r.event)
	}
	return nil
}

// isTombstone reports whether the payload is NULL. That of an event above the limit is only unread.
func (s *session) isTombstone(ev *outbox.Event) bool {
	return ev.Payload == nil && ev.Size <= s.deps.RowLimit
}

// noteComparison records what the comparison of a streamed row shows about its type and the table.
func (s *session) noteComparison(kind *typeState, r *streamedRow, stored storedRow, result comparison) {
	kind.undecided = false

	switch result {
	case rowMatches, rowRemoved:
		kind.checked = true
		kind.emptyChecked = kind.emptyChecked || looksLikeDraft(r.event.Payload)
		s.source.types.matched = s.source.types.matched || result == rowMatches
	case rowFilledIn:
		s.rereadType(kind, r.id.ID())
	case rowPossiblyFilledIn:
		kind.undecided = true
		kind.doubted = kind.doubted || stored.laterCommand || stored.sameXID
		if s.source.habit.get() == state.HabitUnknown && !stored.sameXID { // a match of another type must not make the table complete
			s.source.habit.set(state.FillsIn)
		}
	case rowEditedLater:
		s.source.warnOfEdit(r.id.ID())
		kind.undecided = true
	case rowCleared:
		kind.undecided = true
		kind.doubted = kind.doubted || stored.sameXID
	}
}

// takeSample acts on a sample that differs from its row. A version with another transaction id may be a correction, and
// must not change the table's habit.
func (s *session) takeSample() {
	if s.updates.differing.Load() == nil {
		return
	}

	sampled := s.updates.differing.Swap(nil)
	kind := s.source.types.stateOf(typeOf(&sampled.event))
	if !sampled.filledIn {
		kind.doubted = true
		return
	}
	s.rereadType(kind, sampled.row.ID())
}

func (s *session) rereadType(kind *typeState, row string) {
	if !s.source.types.logged {
		s.log.Info("the application completes rows after inserting them: events of those types are read from the table", "row", row)
	}
	s.source.types.logged = true
	s.source.habit.set(state.FillsIn)
	kind.filledIn = true
}

// awaitCommitted reads the row once the table is not locked and the transaction is visible. Unless the row is required, the
// second wait is limited, and the stream continues if the server refuses the query or its connection.
func (s *session) awaitCommitted(r *streamedRow, kind *typeState, required bool) (storedRow, error) {
	types := &s.source.types
	began := time.Now()
	tombstone := s.isTombstone(r.event)
	idle := comparedIdle
	if required || tombstone {
		idle = rereadIdle
	}
	s.lookup.keepFor(idle)

	read := s.lookup.readCommitted
	if required || tombstone || kind.undecided {
		read = s.lookup.readWithFollowing
	}

	warned := false
	for delay := retryMin; ; delay = min(2*delay, retryMax) {
		stored, err := read(r.id, r.event.CreatedAt, s.txn.begin.XID)
		cause := "its commit is not visible yet, for example because it waits for a synchronous standby"
		switch {
		case postgres.IsLockTimeout(err) && kind.checked && !required && !tombstone: // {} alone is no reason to wait
			kind.emptyChecked = true
			return storedRow{unknown: true}, s.resumeReading()
		case postgres.IsLockTimeout(err):
			cause = "another transaction has locked the table or one of its partitions"
		case !required && postgres.IsAnswer(err):
			if types.pausedUntil.IsZero() {
				s.log.Info("cannot compare events with their rows: publishing the inserted values", "error", err)
			}
			types.pausedUntil = time.Now().Add(refusedPauseFactor * max(time.Since(began), time.Second))
			s.lookup.close()
			return storedRow{unknown: true}, s.resumeReading()
		case err != nil:
			return stored, fmt.Errorf("compare row %s with the table: %w", r.id.ID(), err)
		case !stored.unknown, !required && (types.invisible || time.Since(began) >= visibilityWait):
			types.invisible = stored.unknown
			return stored, nil
		}

		if !warned && time.Since(began) >= visibilityWait {
			warned = true
			s.log.Warn("the stream waits to read a row that the application may have filled in", "row", r.id.ID(), "cause", cause)
		}

		due := make(chan struct{})
		time.AfterFunc(delay, func() { close(due) })
		if err := s.wait(func() bool { return false }, due); err != nil {
			return stored, err
		}
	}
}
