package monitor

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/jackc/pgx/v5"

	"walrelay/checkpoint"
	"walrelay/delivery"
	"walrelay/postgres"
	"walrelay/postgres/deadletter"
	"walrelay/postgres/settle"
	"walrelay/postgres/slot"
	"walrelay/postgres/state"
	"walrelay/postgres/table"
)

// sampler queries the backlog, dead letters, pauses, leadership and the slot. It is independent of
// the relay's sessions, because the backlog matters most while the relay cannot publish. It is not
// safe for concurrent use.
type sampler struct {
	outbox      table.Outbox
	slots       *slot.Manager
	snapshot    func() Snapshot
	ignoredRows *delivery.IgnoredRows
	pooled      bool
	pollingOnly bool
	peeking     bool // it takes at most two samples

	conn         *pgx.Conn // borrowed for the current sample
	server       table.Info
	inspectedAt  time.Time // when the fields server and readable were last loaded
	readable     struct{ state, deadLetters bool }
	last         sample
	lastProgress Progress  // at the last sample
	lastError    string    // why the last sample failed; empty if it did not
	unanswered   bool      // the last attempt got no answer from PostgreSQL
	stateAt      time.Time // when readState last queried PostgreSQL
	stateKey     stateKey  // the relay's state at that time
	countedAt    time.Time
	deletesRows  bool // walrelay_state records that the application deletes rows before they are published

	wal    queueClock // the end of the WAL and the slot's position
	stalls slot.StallFinder

	ignored      ignoredSearch
	filtered     filterSearch
	lockWarnedAt time.Time

	pace  pacer    // of the samples, without their counts
	count struct { // the latest count of a backlog that is larger than its head
		rows int64
		err  error
		next time.Time
		pace pacer
	}
	budget  searchBudget
	tailID  string // where searches start while the budget is exhausted
	backlog backlogClock
	first   struct {
		id    string
		since time.Time
	}
}

// stateKey changes whenever the leader may have changed pauses or dead letters.
type stateKey struct {
	leader, paused bool
	session        time.Time
	deadLetters    int
	unwritten      bool // a count would miss some of them
}

func stateKeyOf(snap Snapshot) stateKey {
	return stateKey{snap.Progress.Leader, snap.PausedSince != nil, snap.Progress.Since, snap.DeadLetters, snap.Unwritten > 0}
}

// sample is the state of the outbox in PostgreSQL at one time.
type sample struct {
	At          time.Time
	Answered    time.Time // At, if PostgreSQL is known to have answered then; otherwise zero
	AfterOutage bool      // PostgreSQL did not answer the previous attempt
	GainedAt    time.Time // see gainedAt
	Fewest      int64     // the least Pending since the oldest row last changed
	Stuck       bool      // the oldest row has remained, and Fewest has not fallen
	Published   int64     // Progress.Published at that time
	Took        time.Duration
	CountTook   time.Duration          // the part of Took in which the backlog was counted
	Pause       time.Duration          // the least time until the next sample
	Elsewhere   bool                   // another replica publishes this pooled table, and has newer figures
	Extended    time.Duration          // by how much a pooled table delays its next sample
	Counted     bool                   // Pending and Oldest are known, at least as lower bounds; see sized and lagKnown
	Undated     bool                   // the pending rows may be far older than Oldest
	Pending     int64                  // unacknowledged rows
	Oldest      time.Duration          // how long the oldest pending row has waited since its commit
	PendingIf   string                 // the SQL condition for pending rows
	HasLeader   bool                   // some relay holds the advisory lock
	Hidden      []*postgres.FatalError // one for each table in which row-level security hides rows
	Paused      state.Pause
	Sharding    shardingSample
	DeadLetters []DeadLetterCount
	FirstPoison deadletter.Poison // zero if there is none
	Slot        *SlotState        // nil if the outbox has no slot
	SlotLag     *slotLag          // nil if no event can be waiting in the slot
	RowLock     *slot.RowLock     // nil unless Snapshot.LockedRow has lasted
	WALOnly     bool              // events can wait without a pending row
	LeavingKeep bool              // the stored setting is still keep, so published rows can look pending
	Gap         state.Gap         // the last range of undelivered WAL in walrelay_state; zero if none

	ExcludingFilter string // the publication's row filter, if it matches none of the new rows

	Failed [figures]error // why a figure is unknown
}

const (
	// refreshInterval is how long the table's description, pauses and dead-letter counts are
	// cached. It bounds how long a manual change to them goes unnoticed.
	refreshInterval = 10 * time.Minute

	maxDeadLetterGroups = 20
)

// take returns a new sample and the time at which it began, after any wait for the pool.
func (smp *sampler) take(ctx context.Context, pool *postgres.Pool) (s sample, began time.Time, err error) {
	began = time.Now()
	err = pool.WithReader(ctx, func(conn *pgx.Conn) error {
		smp.conn = conn
		began = time.Now()
		s, err = smp.read(ctx)
		return err
	})
	smp.unanswered = err != nil && !postgres.IsAnswer(err)
	if err != nil || s.Failed[backlogAge] != nil {
		smp.backlog.interrupted = true
	}
	if err != nil || s.Failed[backlogAge] != nil || s.Failed[storedState] != nil || s.Failed[deadLetterCounts] != nil { // a table may have changed
		smp.inspectedAt = time.Time{}
	}
	return s, began, err
}

func (smp *sampler) read(ctx context.Context) (s sample, err error) {
	s.At = time.Now()
	outdated := s.At.Sub(smp.inspectedAt) > refreshInterval || len(smp.server.RestrictedTables()) > 0
	if outdated || !smp.readable.deadLetters && smp.snapshot().DeadLetters > 0 { // the relay has created that table
		err = smp.inspect(ctx, s.At)
		if smp.server.TableOID != 0 {
			err = smp.tolerate(&s, tableDescription, err)
		}
		if err != nil {
			return s, err
		}
	}

	if smp.server.TableOID == 0 {
		return s, fmt.Errorf("table %s does not exist: run %s", smp.outbox.Table, smp.outbox.Command("migrate up"))
	}

	s.PendingIf = smp.server.Model.PendingSQL("")
	for _, name := range smp.server.RestrictedTables() {
		s.Hidden = append(s.Hidden, smp.outbox.HiddenRowsError(name))
	}

	snap := smp.snapshot()
	s.AfterOutage = smp.unanswered
	s.Published = snap.Progress.Published
	err = smp.confirmContact(ctx, &s, snap)
	if err != nil {
		return s, err
	}

	err = smp.readState(ctx, &s, snap)
	if err != nil {
		return s, err
	}

	if !smp.pooled || smp.last.Slot != nil || smp.last.Failed[slotStatus] != nil || smp.inspectedAt.Equal(s.At) { // a pooled table rarely has a slot
		err = smp.tolerate(&s, slotStatus, smp.readSlot(ctx, &s, snap))
		if err != nil {
			return s, err
		}
	}

	err = smp.measureSlot(ctx, &s, snap)
	if err != nil {
		return s, err
	}

	err = smp.measureBacklog(ctx, &s, snap)
	if err != nil {
		return s, err
	}

	if s.Failed[backlogAge] == nil { // otherwise the table may be locked
		err = smp.searchIgnored(ctx, &s, snap)
		if err != nil {
			return s, err
		}
		if err := smp.searchFiltered(ctx, &s, snap); err != nil {
			return s, err
		}
	}

	err = smp.findRowLock(ctx, &s, snap)
	if err != nil {
		return s, err
	}

	s.Elsewhere = smp.pooled && snap.Standby && s.HasLeader
	s.follow(&smp.last)
	smp.last = s
	smp.lastProgress = snap.Progress
	return s, nil
}

// inspect describes the table. If that fails, the previous description remains.
func (smp *sampler) inspect(ctx context.Context, at time.Time) error {
	server, err := smp.describe(ctx)
	if err != nil {
		return err
	}

	if err := smp.checkReadable(ctx); err != nil {
		return err
	}

	smp.server = server
	smp.inspectedAt = at
	return nil
}

// describe spares a pooled table the catalog queries, which cost more than the rest of a sample.
func (smp *sampler) describe(ctx context.Context) (table.Info, error) {
	if known := smp.snapshot().Table; smp.pooled && known != nil {
		return *known, nil
	}
	return smp.outbox.Describe(ctx, smp.conn)
}

// readSlot sets s.Slot, unless the slot is missing or belongs to another outbox. While the relay
// streams, it uses the slot status that the stream has already queried, unless that is outdated.
func (smp *sampler) readSlot(ctx context.Context, s *sample, snap Snapshot) (err error) {
	reading := snap.Slot
	if !snap.streaming() || !reading.Slot || time.Since(reading.At) > maxReadingAge {
		reading.Status, err = smp.slots.Status(ctx, smp.conn)
		if err != nil {
			return err
		}
		if !reading.Slot {
			return nil
		}
		reading.OverLimit = smp.slots.OverLimit(reading.Status)
		if owned, err := slot.Owned(ctx, smp.conn, &smp.outbox); !owned {
			return err
		}
	}

	s.Slot = &reading
	return nil
}

// readState reads leadership, the last WAL gap, pauses and dead-letter counts. To save queries, the
// leader reuses the previous values for up to refreshInterval, unless its session, pause state or
// number of dead letters has changed.
func (smp *sampler) readState(ctx context.Context, s *sample, snap Snapshot) (err error) {
	key := stateKeyOf(snap)
	s.Gap = smp.last.Gap
	s.LeavingKeep = smp.last.LeavingKeep
	s.HasLeader = snap.Progress.Leader
	s.Paused = smp.last.Paused
	s.DeadLetters = smp.last.DeadLetters
	s.FirstPoison = smp.last.FirstPoison

	if snap.Progress.Leader && key == smp.stateKey && smp.last.Sharding.toDo == nil && s.At.Sub(smp.stateAt) < refreshInterval {
		return nil
	}

	if !snap.Progress.Leader {
		s.HasLeader, err = smp.hasLeader(ctx)
		if err != nil {
			return err
		}
	}

	if smp.readable.state {
		if err := smp.tolerate(s, storedState, smp.readStateTable(ctx, s)); err != nil {
			return err
		}
	}

	if smp.readable.deadLetters {
		if err := smp.tolerate(s, deadLetterCounts, smp.readDeadLetters(ctx, s)); err != nil {
			return err
		}
	}

	smp.stateKey = key
	smp.stateAt = s.At
	if s.Failed[storedState] != nil || s.Failed[deadLetterCounts] != nil {
		smp.stateAt = time.Time{}
	}

	return nil
}

// readDeadLetters counts the dead letters, and identifies the first poison row.
func (smp *sampler) readDeadLetters(ctx context.Context, s *sample) error {
	store := deadletter.For(&smp.outbox)
	groups, err := store.CountByReason(ctx, smp.conn, maxDeadLetterGroups)
	if err != nil {
		return err
	}

	s.DeadLetters = groups
	s.FirstPoison = deadletter.Poison{}
	if slices.ContainsFunc(groups, func(g DeadLetterCount) bool { return g.Reason == string(settle.Poison) }) {
		s.FirstPoison, err = store.FirstPoison(ctx, smp.conn, smp.server)
	}
	return err
}

// readStateTable reads walrelay_state. If it fails, the remaining fields of s keep their values.
func (smp *sampler) readStateTable(ctx context.Context, s *sample) error {
	if err := smp.readSharding(ctx, s); err != nil {
		return err
	}

	record, gap, err := state.SlotOf(&smp.outbox).Read(ctx, smp.conn)
	if err != nil {
		return err
	}

	s.Gap = gap
	smp.deletesRows = record.DeletedAt != 0

	if smp.outbox.AfterPublish != checkpoint.Keep && !smp.pooled {
		stored, err := state.SettingsOf(&smp.outbox).Read(ctx, smp.conn, smp.server)
		if err != nil && !postgres.IsRefused(smp.conn, err) {
			return err
		}
		s.LeavingKeep = stored.Keeps()
	}

	paused, err := state.PauseOf(&smp.outbox).Read(ctx, smp.conn)
	if err == nil {
		s.Paused = paused
	}

	return err
}

// checkReadable checks which of the relay's own tables this role can read. Querying them blindly
// would write an error to the server log at every sample.
func (smp *sampler) checkReadable(ctx context.Context) error {
	const readable = `coalesce((SELECT has_table_privilege(attrelid, 'SELECT') FROM pg_attribute ` +
		`WHERE attrelid = to_regclass($%d) AND attname = '%s' AND NOT attisdropped), false)`
	err := postgres.Prepared(ctx, smp.conn,
		"/* walrelay:beside */ SELECT "+fmt.Sprintf(readable, 1, state.RequiredColumn)+", "+fmt.Sprintf(readable, 2, deadletter.RequiredColumn),
		state.For(&smp.outbox).SQLName(), smp.outbox.Table.DeadLetters().SQL()).Scan(&smp.readable.state, &smp.readable.deadLetters)
	if err != nil {
		return fmt.Errorf("find the state and dead-letter tables of %s: %w", smp.outbox.Table, err)
	}
	return nil
}
