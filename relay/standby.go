package relay

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"walrelay/internal/timing"
	"walrelay/postgres"
	"walrelay/postgres/deadletter"
	"walrelay/postgres/state"
	"walrelay/postgres/table"
	"walrelay/postgres/tablecheck"
	"walrelay/relay/admission"
)

const (
	fitnessInterval = 500 * time.Millisecond // between checks of the relay's own state, without I/O
	verifyInterval  = time.Minute            // between verifications of a fit standby
	reverifyDelay   = 5 * time.Second        // after a failed verification
)

var errUnverified = errors.New("verifying the table and the privileges")

// fitness is whether PostgreSQL would let this relay publish. A standby that is unfit is not ready
// and does not ask for work, so that neither a rolling update nor a handover stops a healthy leader.
type fitness struct {
	problem      atomic.Pointer[error] // the result of the last verification; nil if it succeeded
	disconnected atomic.Bool           // the last session could not connect, and none has opened since
}

// err returns why a standby could not take over, or nil.
func (f *fitness) err() error {
	if problem := f.problem.Load(); problem != nil {
		return *problem
	}
	return nil
}

// sessionEnded records the result of a session.
func (f *fitness) sessionEnded(err error) {
	f.disconnected.Store(errors.As(err, new(*pgconn.ConnectError)) || postgres.IsAuthenticationFailure(err))
}

// monitorFitness verifies the relay while it is a standby or paused, until ctx is cancelled.
func (s *sources) monitorFitness(ctx context.Context) {
	var settingsDue time.Time
	for due := time.Now(); ctx.Err() == nil; _ = timing.Sleep(ctx, fitnessInterval) {
		due = s.checkFitness(ctx, due)
		s.checkResume(ctx)
		settingsDue = s.checkSettings(ctx, settingsDue)
	}
}

// checkFitness verifies a standby if that is due, and returns when it is due next.
func (s *sources) checkFitness(ctx context.Context, due time.Time) time.Time {
	switch {
	case s.tables.Settings.Waiting() != nil: // checkSettings takes over
		return time.Now()
	case s.view().Standby:
		s.fitness.disconnected.Store(false)
		if !time.Now().Before(due) && (s.host.reverifies || s.fitness.err() != nil) {
			return time.Now().Add(s.host.interval(s.updateFitness(ctx), true))
		}
	case s.Ready() == nil: // a session that publishes has passed the same checks
		s.fitness.disconnected.Store(false)
		s.fitness.problem.Store(nil)
		return time.Now().Add(verifyInterval)
	}
	return due
}

// updateFitness verifies the standby and returns the delay before the next verification.
func (s *sources) updateFitness(ctx context.Context) time.Duration {
	previous := s.fitness.err()
	err := s.verify(ctx, previous != nil)
	switch {
	case err == nil:
		s.fitness.problem.Store(nil)
		if previous != nil && previous != errUnverified {
			s.log.Info("this standby can take over again")
		}
		return verifyInterval
	case errors.As(err, new(*admission.WaitError)): // the gate reports it
		return 0
	case ctx.Err() != nil, previous == nil && postgres.IsTimeout(err), previous == errUnverified && postgres.IsLockTimeout(err):
		// a locked table delays the leader too
		return reverifyDelay
	}

	problem := fmt.Errorf("this standby cannot take over: %w", err)
	s.fitness.problem.Store(&problem)
	if previous == nil || previous.Error() != problem.Error() {
		s.log.Warn("this standby cannot take over", "error", err)
	}

	return reverifyDelay
}

// verify runs the checks of a session that need no advisory lock. Until they have passed, it
// includes those that are too costly to repeat: new connections and a dry run.
func (s *sources) verify(ctx context.Context, thorough bool) error {
	if thorough && s.host.opensConnections && s.member.Queries != nil {
		s.member.Queries.CloseIdle() // an open connection does not show that another can be opened
	}

	return s.withConn(ctx, func(conn *pgx.Conn) error {
		_, err := s.verifyOn(ctx, conn, thorough)
		return err
	})
}

// verifyOn is verify on the given connection. It also returns the description of the table.
func (s *sources) verifyOn(ctx context.Context, conn *pgx.Conn, thorough bool) (table.Info, error) {
	inspect := func(ctx context.Context, conn *pgx.Conn) (table.Info, error) {
		return tablecheck.Inspect(ctx, conn, &s.outbox)
	}
	if thorough && s.mode == WAL { // the other modes can poll
		inspect = s.wal.Verify
	}

	info, err := inspect(ctx, conn)
	if err != nil {
		return info, err
	}

	admission.WarnOfUnknownColumns(&s.outbox, info, s.log)
	if err := s.steps.checkGate(ctx, conn, info); err != nil {
		return info, err
	}
	if err := s.verifyState(ctx, conn); err != nil {
		return info, err
	}
	if err := s.steps.verifySettings(ctx, conn, info); err != nil {
		return info, err
	}
	if err := s.VerifyDeadLetters(ctx, conn, info); err != nil {
		return info, err
	}
	if !thorough {
		return info, nil
	}

	return info, s.outbox.DryRunOne(ctx, conn, info)
}

// verifyState checks the privileges on walrelay_state, if the settings cannot do without it. A
// missing table is left to the leader, which creates it.
func (s *sources) verifyState(ctx context.Context, conn *pgx.Conn) error {
	required := !s.outbox.Shard.Whole() || s.mode == Polling && (s.existing == admission.SkipRows || s.guarantee.Transactional())
	if !required {
		return nil
	}

	exists, why, err := state.For(&s.outbox).CheckAccess(ctx, conn)
	if err != nil {
		return err
	}
	if !exists || why == "" {
		return nil
	}
	return errors.New(why)
}

// verifySettings checks that the relay's settings allow it to succeed the present leader.
func (s *sources) verifySettings(ctx context.Context, conn *pgx.Conn, info table.Info) error {
	if err := admission.CheckPrefix(ctx, conn, &s.outbox, info); err != nil {
		return err
	}

	if err := state.CheckOwnMarks(ctx, conn, &s.outbox, info); err != nil {
		return err
	}
	_, why, err := state.For(&s.outbox).CheckAccess(ctx, conn)
	if err != nil {
		return err
	}
	if why != "" {
		return nil
	}

	successor := state.Successor{Outbox: &s.outbox, Streams: s.wal != nil}
	if _, err := successor.Check(ctx, conn, info); err != nil {
		return err
	}
	if s.wal == nil {
		return nil
	}

	record, _, err := state.SlotOf(&s.outbox).Read(ctx, conn)
	if err != nil {
		return err
	}

	if record.Slot != s.slots.Names.Slot() { // the leader's new slot may have gained or lost the database suffix
		if err := s.slots.Names.ResolveSlot(ctx, conn); err != nil {
			return err
		}
	}
	return s.slots.CheckNames(ctx, conn, info, record)
}

// VerifyDeadLetters checks that no dead letters wait in a table that this relay would not use.
func (s *sources) VerifyDeadLetters(ctx context.Context, conn *pgx.Conn, info table.Info) (err error) {
	why := ""
	if s.deadLetters.Buffer != nil {
		_, why, err = deadletter.For(&s.outbox).ReadSchema(ctx, conn, info)
		if err != nil {
			return err
		}
		if why == "" {
			return nil
		}
	}

	_, err = s.deps.UnusedDeadLetters.CheckUnused(ctx, conn, why)
	return err
}

// withConn calls f with a connection of the supervisor's pool, or else with a temporary one.
func (s *sources) withConn(ctx context.Context, f func(*pgx.Conn) error) error {
	return s.borrow(ctx, s.host.queries, f)
}

// borrow calls f with a connection of pool, or with a temporary one if pool is nil.
func (s *sources) borrow(ctx context.Context, pool *postgres.Pool, f func(*pgx.Conn) error) error {
	if pool == nil {
		pool = postgres.NewPool(s.outbox.Database, 1)
		defer pool.CloseIdle()
	}
	return pool.With(ctx, f)
}
