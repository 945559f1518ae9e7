package relay

import (
	"errors"
	"fmt"
	"time"

	"github.com/jackc/pgerrcode"
	"github.com/jackc/pgx/v5/pgconn"

	"walrelay/decoder"
	"walrelay/delivery"
	"walrelay/postgres"
	"walrelay/postgres/pgbugs"
	"walrelay/postgres/table"
)

// The relay is stuck if stuckSessions sessions fail at the same position within stuckTime, with
// a non-transient server error or a malformed stream. Retrying would decode the same WAL again.
const (
	stuckSessions = 3
	stuckTime     = time.Minute
)

// progress is the settled position of the active source. Equal values mean that nothing advanced.
type progress struct {
	delivery.Progress
	mode Mode

	skipped int64 // each batch of such rows restarts the session, at the same LSN if their transaction is large
}

func (p progress) String() string {
	switch {
	case p.mode == Polling:
		return fmt.Sprintf("%d rows settled", p.Rows)
	case p.Rows > 0:
		return fmt.Sprintf("position %v, %d rows settled from the table", p.LSN, p.Rows)
	}
	return "position " + p.LSN.String()
}

// stuckDetector counts the failures since the position last changed.
type stuckDetector struct {
	position  progress
	failures  []time.Time // of the non-transient ones
	exhausted int         // streams that have run out of memory
}

// observe records a failure and returns an error if the relay is stuck.
func (d *stuckDetector) observe(err error, settled progress, now time.Time, remedy func(error) string) *postgres.ModeError {
	pg, answered := errors.AsType[*pgconn.PgError](err)
	_, malformed := errors.AsType[*decoder.MalformedError](err)
	exhausted := isStreamOutOfMemory(err)
	if !malformed && !exhausted && (!answered || postgres.IsTransient(pg.Code) || postgres.IsAuthenticationFailure(err)) {
		return nil
	}
	if settled != d.position {
		d.position = settled
		d.failures = nil
		d.exhausted = 0
	}

	if !d.repeats(exhausted, now) {
		return nil
	}

	return &postgres.ModeError{
		Cause:     postgres.CauseNoProgress,
		Reason:    "every session fails with the same error at " + settled.String(),
		Remedy:    remedy(err),
		Err:       err,
		Transient: exhausted, // memory can become free, so a relay that cannot poll retries
	}
}

// repeats counts a failure, and reports whether there have been enough of its kind. A lack of memory has no time limit,
// because filling the memory can take each session minutes.
func (d *stuckDetector) repeats(exhausted bool, now time.Time) bool {
	if exhausted {
		d.exhausted++
		return d.exhausted >= stuckSessions
	}

	d.failures = append(d.failures, now)
	if len(d.failures) < stuckSessions {
		return false
	}

	d.failures = d.failures[len(d.failures)-stuckSessions:]
	return now.Sub(d.failures[0]) <= stuckTime
}

// isStreamOutOfMemory reports whether the walsender has run out of memory. On a server with enough of it,
// pgbugs.InvalidationGrowth reaches the limit for one allocation instead. So does a row that is too large to send, for
// which no upgrade helps. Only the latter fails inside pgoutput, which gives the error a context.
func isStreamOutOfMemory(err error) bool {
	stream, inStream := errors.AsType[*delivery.StreamError](err)
	pg, answered := errors.AsType[*pgconn.PgError](err)
	if !inStream || !answered {
		return false
	}

	if pg.Code == pgerrcode.OutOfMemory {
		return true
	}
	return postgres.IsAllocationTooLarge(pg) && pg.Where == "" && pgbugs.InvalidationGrowth.Affects(stream.Version)
}

// adviseOnStuck returns the fix for an error that ends every session. Dropping the slot helps only if the
// error lies in its WAL. After any other error, a new slot would fail in the same way.
func adviseOnStuck(err error, p table.Program, skipCost string) string {
	stream, inStream := errors.AsType[*delivery.StreamError](err)
	switch {
	case isStreamOutOfMemory(err) && pgbugs.InvalidationGrowth.Affects(stream.Version):
		return pgbugs.UpgradeAdvice(stream.Version) + ", and keep the slot; " + pgbugs.Name(stream.Version) + " has a bug: " + pgbugs.InvalidationGrowth.What +
			"; if the relay polls, raise REPLICATION_RETRY_INTERVAL until then, because events wait during each attempt to stream"
	case isStreamOutOfMemory(err):
		return "see PostgreSQL's log, and give the server more memory or lower logical_decoding_work_mem"
	case postgres.IsPermissionDenied(err):
		return "grant the missing privilege (" + p.Command("migrate role") + " prints the grants, " + table.RoleNameAdvice +
			"), or exempt the role from the table's row-level security"
	case inStream, errors.As(err, new(*decoder.MalformedError)):
		return "see PostgreSQL's log; if the slot's WAL cannot be decoded, drop the slot with " + p.Command("slot drop") +
			" and start walrelay again (" + skipCost + ")"
	}
	return "fix the cause of this error: see PostgreSQL's log, and run " + p.Command("doctor")
}
