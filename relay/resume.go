package relay

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5"

	"walrelay/postgres"
	"walrelay/relay/admission"
	"walrelay/relay/monitor"
)

// resumeCheckInterval applies while the result depends on the backlog, or is a refusal.
const resumeCheckInterval = 10 * time.Second

// resumeCheck is whether a paused relay would exit if it were resumed. It does not affect readiness,
// because another publisher may yet shrink the backlog.
type resumeCheck struct {
	activity *activity
	verifier *verifier
	tables   *admission.Tables
	queries  queries
	host     host
	pooled   bool // it does not repeat a verification that has succeeded
	log      *slog.Logger

	refusal atomic.Pointer[postgres.FatalError] // nil if none is known

	// Only tick uses these.
	due    time.Time
	passed bool // nothing is refused, and the first start is over
}

// tick verifies a paused relay if that is due. It does not use the session's connection: waiting
// there for a locked table would delay the answer to a request, and could cost the advisory lock.
func (c *resumeCheck) tick(ctx context.Context) {
	switch {
	case c.activity.isLeader(): // a session that publishes has passed the same checks
		c.refusal.Store(nil)
		c.due = time.Now().Add(verifyInterval)
		c.passed = true
	case !c.activity.pause.active(), time.Now().Before(c.due), c.passed && c.pooled:
	default:
		c.passed = c.update(ctx)
		delay := resumeCheckInterval
		if c.passed {
			delay = verifyInterval
		}
		c.due = time.Now().Add(c.host.Stretch(delay, true))
	}
}

// update runs the checks of a standby, and those of the first start. It omits the dry run, which
// could lock a row that another publisher is about to send.
func (c *resumeCheck) update(ctx context.Context) (passed bool) {
	firstStart := false
	err := c.queries.withConn(ctx, func(conn *pgx.Conn) error {
		info, err := c.verifier.verifyOn(ctx, conn)
		if err != nil {
			return err
		}
		if c.activity.active.polls() { // a streaming session applies RELAY_EXISTING_ROWS before it pauses
			firstStart, err = c.tables.CheckFirstStart(ctx, conn, info)
		}
		return err
	})

	refusal, refused := errors.AsType[*postgres.FatalError](err)
	if err != nil && !refused { // the session reports connection failures
		c.log.Debug("cannot check whether the relay could resume", "error", err)
		return false
	}

	switch last := c.refusal.Swap(refusal); {
	case refused && (last == nil || last.Remedy != refusal.Remedy): // the reason can change with the backlog
		c.log.Warn("this paused relay would exit after resume", "error", refusal)
	case !refused && last != nil:
		c.log.Info("this paused relay can be resumed again")
	}

	return !refused && !firstStart
}

// toDo returns the refusal that awaits a paused relay, if any.
func (c *resumeCheck) toDo() []monitor.ToDo {
	refusal := c.refusal.Load()
	if refusal == nil || !c.activity.pause.active() {
		return nil
	}
	return []monitor.ToDo{{Text: "The relay would exit after resume: " + refusal.Reason, Command: cmp.Or(refusal.Remedy, c.tables.Outbox.Command("doctor"))}}
}
