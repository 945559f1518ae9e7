package slotlifecycle

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/prometheus/client_golang/prometheus"

	"walrelay/checkpoint"
	"walrelay/delivery"
	"walrelay/internal/timing"
	"walrelay/postgres"
	"walrelay/postgres/leader"
	"walrelay/postgres/slot"
	"walrelay/postgres/state"
)

// A recovery repairs a gap with RELAY_AFTER_PUBLISH=keep. It is an initial snapshot of only the rows that
// Kafka lacks. It holds the advisory lock throughout, so that no relay publishes meanwhile.
//
//  1. Like a session, it detects the gap, replaces a lost slot, and records the slot's position.
//  2. It waits for the running write transactions, takes a snapshot S, and compares the rows of S with Kafka.
//  3. One transaction stores the list of missing rows, S, and the gap as closed and recovered.
//
// Until that commit the gap is unrecovered, and the recovery can be repeated. After it, the loss of the
// slot is a new gap. The horizon advances only while a relay streams, so the next recovery compares the
// rows that remain on the list again.

// lockWait outlasts the lock of a relay that was killed, or that is about to exit.
const lockWait = leader.IdleTimeout + 5*time.Second

// Recovery describes the recovery of a table, or of one of its shards.
type Recovery struct {
	Slots *slot.Manager // its Outbox, Names, Failover and Log are used

	// Compare searches Kafka for the candidates.
	Compare func(context.Context, Candidates) error
	// Decide is called after Compare, once the snapshot is released. An error cancels the recovery.
	Decide func(state.Gap) (Decision, error)
}

// Candidates are the rows that a gap may have missed: those that are pending, have no waiting or discarded
// dead letter, and are not older than Horizon.
type Candidates struct {
	Conn    *pgx.Conn     // in the read-only transaction of snapshot S
	Horizon state.Horizon // without an XID, rows of any age are candidates
}

// Decision divides the candidates that were not found on Kafka.
type Decision struct {
	Publish []IDs
	Skip    []IDs // those that the slot holds are published nevertheless
}

// IDs is a list of row ids, which can be larger than memory.
type IDs interface {
	Len() int64
	Each(yield func(id string) error) error
}

// ErrNoGap means that there is nothing to recover.
var ErrNoGap = errors.New("there is no gap to recover")

// recovery is one run of a Recovery.
type recovery struct {
	Recovery
	start *Start
	lock  *pgx.Conn // holds the advisory lock
}

// Run returns the number of rows that the next relay will publish before it streams.
func (r Recovery) Run(ctx context.Context) (listed int64, err error) {
	o := *r.Slots.Outbox
	o.AfterPublish = checkpoint.Keep // the settings may already be those that follow keep

	// A recovery publishes nothing, so the guarantee does not matter.
	deps := &delivery.Deps{Outbox: &o, Log: r.Slots.Log, Guarantee: delivery.AtLeastOnce{}, Lease: new(leader.Lease)}
	memory := delivery.NewMemory(deps)
	ctl := New(Options{
		Deps: deps, Leadership: memory.Leadership, Latest: &memory.Latest, Names: r.Slots.Names, Registry: prometheus.NewRegistry(), Failover: r.Slots.Failover,
	})

	session := delivery.Session{Admission: delivery.Admission{HasState: true}} // checkApplies verifies that
	rec := &recovery{Recovery: r, start: ctl.newStart(Leader{Session: session})}
	rec.start.sql, err = postgres.Connect(ctx, o.Database, 0)
	if err != nil {
		return 0, err
	}
	defer postgres.Close(rec.start.sql.PgConn())

	rec.start.info, err = ctl.Inspect(ctx, rec.start.sql)
	if err != nil {
		return 0, err
	}

	rec.lock, err = postgres.Connect(ctx, o.Database, 0)
	if err != nil {
		return 0, err
	}
	defer postgres.Close(rec.lock.PgConn())

	return rec.run(ctx)
}

func (rec *recovery) run(ctx context.Context) (listed int64, err error) {
	if err := rec.checkApplies(ctx); err != nil {
		return 0, err
	}

	lock, err := rec.acquire(ctx)
	if err != nil {
		return 0, err
	}

	var result recovered
	err = rec.start.deps.Lease.Hold(ctx, lock, leader.PingInterval, func(ctx context.Context) (err error) {
		if err := rec.checkApplies(ctx); err != nil { // a relay may have led in between
			return err
		}
		if err := rec.secureSlot(ctx); err != nil {
			return err
		}
		result, err = rec.examine(ctx)
		return err
	})
	if err != nil {
		return 0, err
	}

	err = pgx.BeginFunc(ctx, rec.lock, func(pgx.Tx) (err error) {
		listed, err = rec.store(ctx, result)
		return err
	})

	return listed, err
}

// checkApplies refuses a table that needs no recovery, or on which none is possible.
func (rec *recovery) checkApplies(ctx context.Context) error {
	s := rec.start
	stored, why, err := state.PhaseOf(s.outbox).ReadIfAvailable(ctx, s.sql, s.info)
	if err != nil {
		return err
	}
	if why != "" {
		return &postgres.FatalError{Reason: "a gap cannot be recovered without walrelay_state", Remedy: why}
	}

	if err := state.CheckNaming(ctx, s.sql, s.outbox, s.info); err != nil {
		return err
	}

	sharding, err := state.ShardingOf(s.outbox).Read(ctx, s.sql, s.info)
	if err != nil {
		return err
	}

	last, err := state.SettingsOf(s.outbox).Read(ctx, s.sql, s.info)
	if err != nil {
		return err
	}

	_, gap, err := state.SlotOf(s.outbox).Read(ctx, s.sql)
	if err != nil {
		return err
	}
	if last.AfterPublish == "" {
		last.AfterPublish = string(rec.Slots.Outbox.AfterPublish)
	}
	if stored.Phase != state.Unknown || sharding.Count > 1 {
		err = sharding.Check(s.outbox)
	}

	switch {
	case err != nil:
		return err
	case stored.Phase == state.Unknown && !gap.Unrecovered(): // a restore can have removed the phase
		return &postgres.FatalError{Reason: fmt.Sprintf("no relay has published table %s", s.outbox.Table), Remedy: "check DATABASE_URL and OUTBOX_TABLE"}
	case !last.Keeps():
		return &postgres.FatalError{
			Reason: fmt.Sprintf("table %s is published with RELAY_AFTER_PUBLISH=%s, so a relay recovers from a gap by itself", s.outbox.Table, last.AfterPublish),
			Remedy: "start the relay",
		}
	case stored.Phase != state.Streaming && stored.Phase != state.Unknown:
		return &postgres.FatalError{
			Reason: fmt.Sprintf("a relay has begun to publish the unmarked rows of table %s", s.outbox.Table),
			Remedy: "let a relay run until it streams, and then repeat this command",
		}
	}

	return s.outbox.CheckSnapshot(ctx, s.sql, s.info)
}

// acquire takes the advisory lock. It returns ErrNoGap if a relay streams and has reported none.
func (rec *recovery) acquire(ctx context.Context) (*leader.Lock, error) {
	s := rec.start
	lock := leader.New(rec.lock.PgConn(), s.info.TableOID, s.outbox.Shard)
	for deadline := time.Now().Add(lockWait); time.Now().Before(deadline); {
		acquired, err := lock.TryAcquire(ctx)
		if err != nil {
			return lock, err
		}
		if acquired {
			return lock, nil
		}

		status, err := s.slots.Find(ctx, s.sql)
		if err != nil {
			return nil, err
		}

		record, gap, err := state.SlotOf(s.outbox).Read(ctx, s.sql)
		if err != nil {
			return nil, err
		}
		if status.ActivePID != 0 && status.Usable(s.info) && status.ConfirmedFlush <= record.Limit && !gap.Unrecovered() {
			return nil, ErrNoGap
		}

		if err := timing.Sleep(ctx, 200*time.Millisecond); err != nil {
			return nil, err
		}
	}

	return nil, &postgres.FatalError{
		Reason: fmt.Sprintf("a relay or another recovery holds the lock of table %s", s.outbox.Table),
		Remedy: "stop the relays, and repeat this command",
	}
}

// secureSlot is step 1.
func (rec *recovery) secureSlot(ctx context.Context) (err error) {
	s := rec.start
	s.repl, err = s.provisioner.connect(ctx)
	if err != nil {
		return err
	}
	defer postgres.Close(s.repl)

	if _, err := s.examine(ctx); err != nil {
		return err
	}

	if !s.gap.Unrecovered() {
		return ErrNoGap
	}

	if err := s.publication.adopt(ctx, s.sql, s.info, &s.record, &s.gap); err != nil {
		return err
	}

	s.confirmed, _, err = s.queryConfirmed(ctx, s.sql.PgConn())
	if err != nil {
		return err
	}

	if s.gap.Open { // only now is its end known
		s.gap.To = max(s.gap.To, s.confirmed)
		s.log.Warn("WAL gap: recovering the rows of this range", "slot", s.outbox.Names.Slot(), "cause", s.gap.Cause,
			"from_lsn", s.gap.From.String(), "to_lsn", s.gap.To.String(), "recovery", s.gap.Recovery())
	}

	s.record.Slot = s.outbox.Names.Slot()
	s.record.Confirmed = max(s.confirmed, s.record.Confirmed)
	if s.stored.Moved { // the rows have other transaction ids
		s.record.Horizon.XID = 0
	}

	_, err = state.SlotOf(s.outbox).Write(ctx, s.sql, s.info, s.record)
	return err
}

// recovered is what step 3 stores.
type recovered struct {
	state state.State
	Decision
	held slot.SlotRows // read only if rows are skipped
}

// each yields the ids of the rows to publish.
func (r recovered) each(yield func(id string) error) error {
	for _, ids := range r.Publish {
		if err := ids.Each(yield); err != nil {
			return err
		}
	}

	for _, ids := range r.Skip {
		err := ids.Each(func(id string) error {
			if r.held.Contains(id) {
				return yield(id)
			}
			return nil
		})
		if err != nil {
			return err
		}
	}

	return nil
}

// examine is step 2.
func (rec *recovery) examine(ctx context.Context) (r recovered, err error) {
	s := rec.start
	if err := s.slots.AwaitWriters(ctx, s.sql); err != nil {
		return r, err
	}
	if err := rec.compare(ctx, &r); err != nil {
		return r, err
	}

	r.Decision, err = rec.Decide(s.gap)
	if err != nil {
		return r, err
	}
	if !slices.ContainsFunc(r.Skip, func(ids IDs) bool { return ids.Len() > 0 }) {
		return r, nil
	}

	// The stream skips every row of S, so the rows that the slot still holds must be listed in any case.
	r.held, err = s.slots.SlotRows(ctx, s.sql, s.info, r.state.Until)
	return r, err
}

func (rec *recovery) compare(ctx context.Context, r *recovered) error {
	s := rec.start
	tx, err := s.sql.BeginTx(ctx, pgx.TxOptions{IsoLevel: pgx.RepeatableRead, AccessMode: pgx.ReadOnly})
	if err != nil {
		return fmt.Errorf("take a snapshot of the table: %w", err)
	}

	r.state.Phase = state.Streaming
	if err := takeSnapshot(ctx, s.sql, &r.state); err != nil {
		return fmt.Errorf("take a snapshot of the table: %w", err)
	}
	if err := rec.Compare(ctx, Candidates{Conn: s.sql, Horizon: s.record.Horizon}); err != nil {
		return err
	}

	return tx.Rollback(ctx) // also discards the settings that Compare has made
}

// takeSnapshot sets the snapshot of the open transaction in s, and an LSN after every commit that it sees.
func takeSnapshot(ctx context.Context, conn *pgx.Conn, s *state.State) error {
	_, err := postgres.Exec(ctx, conn, "SET LOCAL idle_in_transaction_session_timeout = 0") // while Kafka is read
	if err != nil {
		return err
	}

	if err := postgres.Query(ctx, conn, snapshotSQL).Scan(&s.Snapshot); err != nil {
		return err
	}

	s.Until, err = insertLSN(ctx, conn)
	return err
}

// store is step 3. The caller has begun a transaction on the connection of the lock.
func (rec *recovery) store(ctx context.Context, r recovered) (listed int64, err error) {
	s := rec.start
	list, err := state.SnapshotOf(s.outbox).NewList(ctx, rec.lock, s.info)
	if err != nil {
		return 0, err
	}

	if err := list.Add(ctx, r.each); err != nil {
		return 0, err
	}

	listed, err = list.Sort(ctx)
	if err != nil {
		return 0, err
	}

	if err := state.PhaseOf(s.outbox).Write(ctx, rec.lock.PgConn(), s.info, r.state); err != nil {
		return 0, err
	}

	g := s.gap
	g.Open = false
	g.Recovered = true
	return listed, state.GapOf(s.outbox).Write(ctx, rec.lock, s.info, g)
}
