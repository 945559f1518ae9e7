package relay

import (
	"cmp"
	"context"
	"errors"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5"

	"walrelay/postgres"
	"walrelay/relay/monitor"
)

// resumeCheckInterval applies while the result depends on the backlog, or is a refusal.
const resumeCheckInterval = 10 * time.Second

// resumeCheck is whether a paused relay would exit if it were resumed. It does not affect readiness,
// because another publisher may yet shrink the backlog.
type resumeCheck struct {
	refusal atomic.Pointer[postgres.FatalError] // nil if none is known

	// Only the goroutine that calls checkResume uses these.
	due    time.Time
	passed bool // nothing is refused, and the first start is over

	trialRenewed atomic.Int64 // Unix seconds; any goroutine may use it
}

// checkResume verifies a paused relay if that is due. It does not use the session's connection: waiting
// there for a locked table would delay the answer to a request, and could cost the advisory lock.
func (s *sources) checkResume(ctx context.Context) {
	s.renewTrial(ctx)

	c := &s.resume
	switch {
	case s.isLeader(): // a session that publishes has passed the same checks
		c.refusal.Store(nil)
		c.due = time.Now().Add(verifyInterval)
		c.passed = true
	case s.paused.Load() == nil, time.Now().Before(c.due), c.passed && !s.host.reverifies:
	default:
		c.passed = s.updateResume(ctx)
		delay := resumeCheckInterval
		if c.passed {
			delay = verifyInterval
		}
		c.due = time.Now().Add(s.host.interval(delay, true))
	}
}

// updateResume runs the checks of a standby, and those of the first start. It omits the dry run, which
// could lock a row that another publisher is about to send.
func (s *sources) updateResume(ctx context.Context) (passed bool) {
	firstStart := false
	err := s.withConn(ctx, func(conn *pgx.Conn) error {
		info, err := s.verifyOn(ctx, conn, false)
		if err != nil {
			return err
		}
		if s.current().mode == Polling { // a streaming session applies RELAY_EXISTING_ROWS before it pauses
			firstStart, err = s.tables.CheckFirstStart(ctx, conn, info)
		}
		return err
	})

	refusal, refused := errors.AsType[*postgres.FatalError](err)
	if err != nil && !refused { // the session reports connection failures
		s.log.Debug("cannot check whether the relay could resume", "error", err)
		return false
	}

	switch last := s.resume.refusal.Swap(refusal); {
	case refused && (last == nil || last.Remedy != refusal.Remedy): // the reason can change with the backlog
		s.log.Warn("this paused relay would exit after resume", "error", refusal)
	case !refused && last != nil:
		s.log.Info("this paused relay can be resumed again")
	}

	return !refused && !firstStart
}

// resumeToDo returns the refusal that awaits a paused relay, if any.
func (s *sources) resumeToDo() []monitor.ToDo {
	refusal := s.resume.refusal.Load()
	if refusal == nil || s.paused.Load() == nil {
		return nil
	}
	return []monitor.ToDo{{Text: "The relay would exit after resume: " + refusal.Reason, Command: cmp.Or(refusal.Remedy, s.outbox.Command("doctor"))}}
}
