package monitor

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgtype"

	"walrelay/checkpoint"
	"walrelay/internal/conn/postgres"
	"walrelay/internal/store/deadletter"
	"walrelay/internal/store/slot"
	"walrelay/internal/store/state"
	"walrelay/internal/store/table"
)

// sampler queries the backlog, dead letters, pauses, leadership and the slot. It is independent of
// the relay's sessions, because the backlog matters most while the relay cannot publish. It is not
// safe for concurrent use.
type sampler struct {
	outbox      table.Outbox
	slots       *slot.Manager
	snapshot    func() Snapshot
	pooled      bool
	pollingOnly bool

	conn        *pgx.Conn // borrowed for the current sample
	server      table.Info
	inspectedAt time.Time // when the fields server and readable were last loaded
	readable    struct{ state, deadLetters bool }
	last        sample
	lastSession time.Time // Progress.Since at the last sample
	stateAt     time.Time // when readState last queried PostgreSQL
	stateKey    stateKey  // the relay's state at that time
	countedAt   time.Time
	deletesRows bool // walrelay_state records that the application deletes rows before they are published

	wal    queueClock // the end of the WAL and the slot's position
	stalls slot.StallFinder

	// If rows have no creation time, firstFor measures a backlog that stands still, and queuedFor one that moves.
	rows  queueClock
	first struct {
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
	Took        time.Duration
	Elsewhere   bool                   // another replica publishes this pooled table, and has newer figures
	Extended    time.Duration          // by how much a pooled table delays its next sample
	Counted     bool                   // Pending and Oldest are known
	Pending     int64                  // unacknowledged rows, up to pendingLimit
	Oldest      time.Duration          // age of the oldest pending row
	HasLeader   bool                   // some relay holds the advisory lock
	Hidden      []*postgres.FatalError // one for each table in which row-level security hides rows
	Paused      state.Pause
	Sharding    shardingSample
	DeadLetters []Aside
	Slot        *SlotState // nil if the outbox has no slot
	SlotLag     *slotLag   // nil if no event can be waiting in the slot
	WALOnly     bool       // events can wait without a pending row
	LeavingKeep bool       // the stored setting is still keep, so published rows can look pending
	Gap         state.Gap  // the last range of undelivered WAL in walrelay_state; zero if none
}

const (
	// refreshInterval is how long the table's description, pauses and dead-letter counts are
	// cached. It bounds how long a manual change to them goes unnoticed.
	refreshInterval = 10 * time.Minute

	recountInterval     = 5 * time.Minute // pending rows are counted this often if the stream is caught up
	pendingLimit        = 10_000_000      // bounds a count to a few seconds of one core
	smallLag            = 16 << 20        // bytes of unconfirmed WAL up to which a stream counts as current
	maxDeadLetterGroups = 20
)

// take returns a new sample and the time at which it began, after any wait for the pool.
func (db *sampler) take(ctx context.Context, pool *postgres.Pool) (s sample, began time.Time, err error) {
	began = time.Now()
	err = pool.With(ctx, func(conn *pgx.Conn) error {
		db.conn, began = conn, time.Now()
		s, err = db.read(ctx)
		return err
	})
	if err != nil {
		db.inspectedAt = time.Time{}
	}
	return s, began, err
}

func (db *sampler) read(ctx context.Context) (s sample, err error) {
	s.At = time.Now()
	outdated := s.At.Sub(db.inspectedAt) > refreshInterval || len(db.server.RestrictedTables()) > 0
	if outdated || !db.readable.deadLetters && db.snapshot().DeadLetters > 0 { // the relay has created that table
		db.server, err = db.describe(ctx)
		if err != nil {
			return s, err
		}
		err = db.checkReadable(ctx)
		if err != nil {
			return s, err
		}
		db.inspectedAt = s.At
	}
	if db.server.TableOID == 0 {
		return s, fmt.Errorf("table %s does not exist: run %s", db.outbox.Table, db.outbox.Command("migrate up"))
	}
	for _, name := range db.server.RestrictedTables() {
		s.Hidden = append(s.Hidden, db.outbox.HiddenRowsError(name))
	}
	snap := db.snapshot()
	err = db.readState(ctx, &s, snap)
	if err != nil {
		return s, err
	}
	if !db.pooled || db.last.Slot != nil || db.inspectedAt.Equal(s.At) { // a pooled table rarely has a slot
		err = db.readSlot(ctx, &s, snap)
		if err != nil {
			return s, err
		}
	}
	err = db.measureSlot(ctx, &s, snap)
	if err != nil {
		return s, err
	}
	s.Counted = db.caughtUp(&s, snap)
	if !s.Counted {
		err = db.count(ctx, &s, snap)
		if err != nil {
			return s, err
		}
		db.countedAt = s.At
	}
	s.addWALBacklog(snap)
	db.last, db.lastSession = s, snap.Progress.Since
	return s, nil
}

// describe spares a pooled table the catalog queries, which cost more than the rest of a sample.
func (db *sampler) describe(ctx context.Context) (table.Info, error) {
	if known := db.snapshot().Table; db.pooled && known != nil {
		return *known, nil
	}
	return db.outbox.Describe(ctx, db.conn)
}

// readSlot sets s.Slot, unless the slot is missing or belongs to another outbox. While the relay
// streams, it uses the slot status that the stream has already queried, unless that is outdated.
func (db *sampler) readSlot(ctx context.Context, s *sample, snap Snapshot) (err error) {
	reading := snap.Slot
	if !snap.streaming() || !reading.Slot || time.Since(reading.At) > maxReadingAge {
		reading.Status, err = db.slots.Status(ctx, db.conn)
		if err != nil || !reading.Slot {
			return err
		}
		reading.OverLimit = db.slots.OverLimit(reading.Status)
		if owned, err := slot.Owned(ctx, db.conn, &db.outbox); !owned {
			return err
		}
	}
	s.Slot = &reading
	return nil
}

// caughtUp reports whether the count can be skipped: the previous sample found no pending row,
// nothing is in flight, and the slot has confirmed all WAL that existed at that sample.
func (db *sampler) caughtUp(s *sample, snap Snapshot) bool {
	before := &db.last
	return snap.streaming() && snap.Progress.Since == db.lastSession && snap.Progress.Counts.Unsettled == 0 && snap.OldestRow == (checkpoint.Row{}) &&
		before.Counted && before.Pending == 0 && before.Slot != nil && s.Slot != nil &&
		s.Slot.At.After(before.At) && s.Slot.ConfirmedFlush >= before.Slot.Current &&
		s.At.Sub(db.countedAt) < recountInterval
}

// readState reads leadership, the last WAL gap, pauses and dead-letter counts. To save queries, the
// leader reuses the previous values for up to refreshInterval, unless its session, pause state or
// number of dead letters has changed.
func (db *sampler) readState(ctx context.Context, s *sample, snap Snapshot) (err error) {
	key := stateKeyOf(snap)
	s.Gap, s.LeavingKeep = db.last.Gap, db.last.LeavingKeep
	s.HasLeader, s.Paused, s.DeadLetters = snap.Progress.Leader, db.last.Paused, db.last.DeadLetters
	if snap.Progress.Leader && key == db.stateKey && db.last.Sharding.toDo == nil && s.At.Sub(db.stateAt) < refreshInterval {
		return nil
	}
	if !snap.Progress.Leader {
		s.HasLeader, err = db.hasLeader(ctx)
		if err != nil {
			return err
		}
	}
	if db.readable.state {
		if err := db.readSharding(ctx, s); err != nil {
			return err
		}
		record, gap, err := state.For(&db.outbox).ReadSlot(ctx, db.conn)
		if err != nil {
			return err
		}
		s.Gap, db.deletesRows = gap, record.DeletedAt != 0
		if db.outbox.AfterPublish != checkpoint.Keep && !db.pooled {
			stored, err := state.For(&db.outbox).ReadSettings(ctx, db.conn, db.server)
			if err != nil && !postgres.IsRefused(db.conn, err) {
				return err
			}
			s.LeavingKeep = stored.Keeps()
		}
		s.Paused, err = state.For(&db.outbox).ReadPause(ctx, db.conn)
		if err != nil {
			return err
		}
	}
	if db.readable.deadLetters {
		s.DeadLetters, err = deadletter.For(&db.outbox).CountByReason(ctx, db.conn, maxDeadLetterGroups)
		if err != nil {
			return err
		}
	}
	db.stateKey, db.stateAt = key, s.At
	return nil
}

// keeps reports whether published rows can look pending.
func (db *sampler) keeps(s *sample) bool {
	return db.outbox.AfterPublish == checkpoint.Keep || s.LeavingKeep
}

// count counts the rows that Kafka has not acknowledged. Rows that are acknowledged but not yet
// marked or deleted still look pending, so the query skips that many (snap.Unsettled) in id order.
func (db *sampler) count(ctx context.Context, s *sample, snap Snapshot) error {
	switch large := db.server.Layout.Large; {
	case slices.Contains(db.server.RestrictedTables(), db.outbox.Table.Name):
		return nil
	case large && snap.Standby:
		return nil // without an index, only the leader counts
	case large && !db.server.Model.HasIntegerID() && snap.streaming() && s.Slot != nil && s.Slot.lag() < smallLag &&
		s.slotLagNow().Unpublished < behindAfter:
		// Counting would read the whole table, and the stream has read nearly all pending rows.
		s.Counted, s.Pending, s.Oldest = true, int64(snap.Progress.Counts.InFlight), snap.OldestInFlight
		return nil
	}
	where := db.outbox.BacklogSQL(db.server)
	id := pgx.Identifier{db.outbox.Columns.ID}.Sanitize()
	// With RELAY_AFTER_PUBLISH=keep, published rows look pending too. Count from the oldest
	// unacknowledged row, which is known only while streaming.
	if db.keeps(s) {
		if !snap.streaming() {
			return nil
		}
		s.Counted = true
		if snap.OldestRow == (checkpoint.Row{}) {
			return nil
		}
		// UUIDs and text ids do not sort in insertion order, and the stream also has the rows that a policy hides.
		if !db.server.Model.HasIntegerID() || db.server.RowSecurity {
			s.Pending = int64(snap.Progress.Counts.InFlight)
			s.Oldest = max(snap.OldestInFlight, db.firstFor(snap.OldestRow.ID(), s))
			return nil
		}
		where, snap.Progress.Counts.Unsettled = fmt.Sprintf("%s AND %s >= %s", where, id, postgres.Literal(snap.OldestRow.ID())), 0
	}
	sql := fmt.Sprintf(`/* walrelay:pending */ SELECT count(*), coalesce(extract(epoch FROM clock_timestamp() - min(at)), 0)::float8, coalesce(min(id::text), '')
FROM (SELECT %s AS at, %s AS id FROM %s WHERE %s ORDER BY %s OFFSET %d LIMIT %d) t`,
		db.createdAt(), id, db.outbox.Table.SQL(), where, id, snap.Progress.Counts.Unsettled, pendingLimit)
	var age float64
	var lowest string
	if err := postgres.Prepared(ctx, db.conn, sql).Scan(&s.Pending, &age, &lowest); err != nil {
		return fmt.Errorf("count pending rows in %s: %w", db.outbox.Table, err)
	}
	s.Counted, s.Oldest = true, max(0, time.Duration(age*float64(time.Second)))
	if waited := max(db.firstFor(lowest, s), db.queuedFor(s, snap)); age <= 0 { // created_at is missing, NULL or in the future
		s.Oldest = waited
	}
	// BacklogSQL can miss old rows that wait for their topic, and the application may have deleted them.
	if db.server.Layout.Unindexed || snap.OldestInFlight >= sampleInterval {
		s.Pending, s.Oldest = max(s.Pending, int64(snap.Progress.Counts.InFlight)), max(s.Oldest, snap.OldestInFlight)
	}
	return nil
}

// firstFor returns how long the samples have seen this id as the first pending row.
func (db *sampler) firstFor(id string, s *sample) time.Duration {
	if id != db.first.id || s.Pending == 0 {
		db.first.id, db.first.since = id, s.At
	}
	return s.At.Sub(db.first.since)
}

// queuedFor returns how long the first pending row has been pending, if rows are settled in order.
func (db *sampler) queuedFor(s *sample, snap Snapshot) time.Duration {
	if !snap.Progress.Leader || db.keeps(s) {
		db.rows = queueClock{}
		return 0
	}
	done := uint64(snap.Progress.Settled) + uint64(snap.Progress.Counts.Unsettled)
	db.rows.observe(s.At, done+uint64(s.Pending), done)
	return db.rows.age(s.At, done)
}

// createdAt returns the SQL expression for a row's creation time. A timestamp without time zone is
// interpreted in the server's zone.
func (db *sampler) createdAt() string {
	switch c := db.server.Column(db.outbox.Columns.CreatedAt); {
	case c.TypeOID == pgtype.TimestamptzOID:
		return postgres.Ident(c.Name)
	case c.TypeOID == pgtype.TimestampOID && db.server.Definition.Zone != nil:
		return postgres.Ident(c.Name) + " AT TIME ZONE " + postgres.Literal(db.server.Definition.Zone.String())
	}
	return "NULL::timestamptz"
}

// checkReadable checks which of the relay's own tables this role can read. Querying them blindly
// would write an error to the server log at every sample.
func (db *sampler) checkReadable(ctx context.Context) error {
	const readable = `coalesce((SELECT has_table_privilege(attrelid, 'SELECT') FROM pg_attribute ` +
		`WHERE attrelid = to_regclass($%d) AND attname = '%s' AND NOT attisdropped), false)`
	err := postgres.Prepared(ctx, db.conn,
		"/* walrelay:beside */ SELECT "+fmt.Sprintf(readable, 1, state.RequiredColumn)+", "+fmt.Sprintf(readable, 2, deadletter.RequiredColumn),
		state.For(&db.outbox).SQLName(), db.outbox.Table.DeadLetters().SQL()).Scan(&db.readable.state, &db.readable.deadLetters)
	if err != nil {
		return fmt.Errorf("find the state and dead-letter tables of %s: %w", db.outbox.Table, err)
	}
	return nil
}
