package reread

import (
	"fmt"
	"hash/maphash"
	"time"

	"walrelay/outbox"
	"walrelay/postgres"
	"walrelay/postgres/state"
)

// Some ORMs insert a row and fill it in before the commit, but the stream has only the insert. With RELAY_MODE=auto, the
// process therefore compares the first event of each type with its row. If that row was filled in, or a later sample was,
// it reads every event of that type from the table. It also compares every event whose payload is NULL,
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

	// lockMemory is how long after a lock timeout the tombstones of complete types are sought only in their own partitions.
	lockMemory = 10 * time.Second

	// Backoff for a row that is locked or not visible yet.
	retryMin = time.Millisecond
	retryMax = 500 * time.Millisecond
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

// Drafts replaces a streamed row with the table's version, if the application has completed that after the insert.
type Drafts struct {
	reader
	memory   *Memory
	lockedAt time.Time // of the last lock timeout
}

// NewDrafts returns a Drafts that reads up to aheadBytes of rows with one query.
func NewDrafts(l *Lookup, m *Memory, aheadBytes int) *Drafts {
	return &Drafts{reader: reader{Table: l.Table, lookup: l, aheadBytes: aheadBytes}, memory: m}
}

// Comparison is the attempt to compare one streamed row with the table.
type Comparison struct {
	drafts    *Drafts
	kind      *typeState
	habit     state.Habit
	required  bool // the streamed row must not be published without it
	tombstone bool

	stored storedRow
	cached bool // stored was read ahead
	began  time.Time
	delay  time.Duration // before the last attempt
	logged bool          // the wait
}

// Begin reports whether the row must be compared before it is published. If so, the caller completes that with Try.
func (d *Drafts) Begin(r *Row) (c Comparison, needed bool) {
	if !d.ReadsCommitted || r.Outdated || r.Relation != d.Info.TableOID || !r.ID.IsComplete() {
		return c, false // the row is not wanted, Refresh has read it, or the table cannot have it
	}

	types := &d.memory.types
	kind := types.stateOf(typeOf(r.Event))
	habit := d.memory.habit.get()
	required := kind.filledIn || kind.doubted || (kind == &types.further && habit == state.FillsIn)
	tombstone := r.Event.Payload == nil && r.Event.Size <= d.Deps.RowLimit // the payload of a larger event is only unread
	stored, cached := d.takeAhead(r.ID, r.Event.CreatedAt, r.XID)
	wanted := kind.needsComparison(r.Event) || tombstone
	if !required && (!wanted || time.Now().Before(types.pausedUntil)) {
		return c, false
	}

	return Comparison{drafts: d, kind: kind, habit: habit, required: required, tombstone: tombstone, stored: stored, cached: cached}, true
}

// Try compares the row, and replaces it if it was filled in. While the table is locked or the transaction is not visible, it returns
// the time after which to call it again. backlog tells whether the row has waited for the relay.
func (c *Comparison) Try(r *Row, backlog bool) (retryAfter time.Duration, err error) {
	if !c.cached {
		retryAfter, err = c.read(r)
		if retryAfter > 0 || err != nil || c.stored.unknown {
			return retryAfter, err
		}
	}

	d := c.drafts
	kind := c.kind
	further := kind == &d.memory.types.further
	known := circumstances{backlog: backlog, habit: c.habit, typeComplete: kind.checked && !c.required, typeFilledIn: kind.filledIn, rowLimit: d.Deps.RowLimit}
	if further { // what one of these types has shown must not expose the others to later edits
		known.habit = state.InsertsComplete
		known.typeComplete = true
		known.typeFilledIn = false
	}
	if backlog && c.habit == state.InsertsComplete && d.mayRepeatIDs() { // a job or a reused id is likelier than a savepoint
		known.typeComplete = true
	}

	result := c.stored.classify(r.Event, r.Fault, known)
	if result == rowEditedLater && known.typeComplete && !further {
		kind.undecided = true
		return 0, nil // a savepoint may have filled it in, which is for a sample to find
	}

	// An edited tombstone is left for the sample, so a matching one must be too, or the sample would find every job.
	r.compared = c.required || kind.needsComparison(r.Event)
	d.memory.learn(kind, r, c.stored, result)
	if result == rowFilledIn || result == rowPossiblyFilledIn {
		r.Event = c.stored.event
		r.Fault = c.stored.fault
	}
	return 0, nil
}

// read sets c.stored. Unless the row is required, the wait for its transaction is limited, and the stream continues if the server
// refuses the query or its connection.
func (c *Comparison) read(r *Row) (retryAfter time.Duration, err error) {
	d := c.drafts
	types := &d.memory.types
	frequent := c.required || c.tombstone
	if c.began.IsZero() {
		c.began = time.Now()
		d.lookup.keepFor(comparedIdle)
		if frequent {
			d.lookup.keepFor(rereadIdle)
		}
	}

	read := d.readCommitted
	switch {
	case c.tombstone && c.kind.checked && !c.required && time.Since(d.lockedAt) < lockMemory:
		read = d.readInPartition // a lock on another partition must not stop the stream
	case frequent, c.kind.undecided:
		read = d.readWithFollowing
	}
	c.stored, err = read(r.ID, r.Event.CreatedAt, r.XID)

	cause := "its commit is not visible yet, for example because it waits for a synchronous standby"
	switch {
	case postgres.IsLockTimeout(err) && c.kind.checked && !frequent: // {} alone is no reason to wait
		c.kind.emptyChecked = true
		c.stored.unknown = true
		return 0, d.lookup.resume()
	case postgres.IsLockTimeout(err):
		d.lockedAt = time.Now()
		cause = "another transaction has locked the table or one of its partitions"
	case !c.required && postgres.IsAnswer(err):
		d.memory.logged.Info(d.Deps.Log, "cannot compare events with their rows: publishing the inserted values", "error", err)
		types.pausedUntil = time.Now().Add(refusedPauseFactor * max(time.Since(c.began), time.Second))
		d.lookup.Close()
		c.stored.unknown = true
		return 0, d.lookup.resume()
	case err != nil:
		return 0, fmt.Errorf("compare row %s with the table: %w", r.ID.ID(), err)
	case !c.stored.unknown, !c.required && (types.invisible || time.Since(c.began) >= visibilityWait):
		types.invisible = c.stored.unknown
		return 0, nil
	}

	if !c.logged && time.Since(c.began) >= visibilityWait {
		c.logged = true
		d.Deps.Log.Warn("the stream waits to read a row that the application may have filled in", "row", r.ID.ID(), "cause", cause)
	}

	c.delay = min(max(2*c.delay, retryMin), retryMax)
	return c.delay, nil
}
