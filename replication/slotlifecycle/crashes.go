package slotlifecycle

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync/atomic"
	"time"

	"github.com/jackc/pglogrepl"
	"github.com/jackc/pgx/v5"

	"walrelay/delivery"
	"walrelay/postgres"
	"walrelay/postgres/pgbugs"
	"walrelay/postgres/slot"
	"walrelay/postgres/table"
)

// If a walsender is killed, as for lack of memory in a container, PostgreSQL restarts all sessions, and the next stream
// decodes the same WAL. No error tells such a crash from a restart or a broken network, but recovery resets the statistics.

const (
	crashLimit   = 3
	minCrashWait = 5 * time.Minute
	maxCrashWait = time.Hour
)

// Crashes limits how often the server decodes WAL that may crash it, for a stream or for the disk guard's search.
type Crashes struct {
	crashSeries                 // needs no lock, because only sessions and the handover change it, one at a time
	failedSearches atomic.Int32 // of this slot, since the stream last advanced
}

// crashSeries counts the server's crashes that have ended a stream since one has last got further than any before.
type crashSeries struct {
	version  int           // of the server
	furthest pglogrepl.LSN // that a stream has reached

	broken     bool   // the last stream has failed, and no session has checked for a crash since
	statsReset string // as of the last session's start; empty if it was not read

	count   int
	wait    time.Duration
	retryAt time.Time
}

// observeSlot forgets the crashes if the next stream would decode other WAL, or would do so with another release.
func (c *Crashes) observeSlot(status slot.Status, info table.Info) {
	sameWAL := status.Usable(info) && status.ConfirmedFlush <= c.furthest && c.furthest <= status.Current
	if !sameWAL || info.Version != c.version {
		c.crashSeries = crashSeries{version: info.Version, furthest: status.ConfirmedFlush}
	}
}

// observeServer counts a crash since the last stream. A promotion counts too, because a cluster manager such as Patroni
// follows each crash with one. After an ordinary failover the stream gets further, which restarts the count.
func (c *Crashes) observeServer(statsReset string) {
	crashed := c.broken && c.statsReset != "" && statsReset != "" && statsReset != c.statsReset
	c.broken = false
	c.statsReset = statsReset
	if !crashed {
		return
	}

	c.count++
	if c.count >= crashLimit {
		c.wait = min(max(2*c.wait, minCrashWait), maxCrashWait)
		c.retryAt = time.Now().Add(c.wait)
	}
}

// StreamEnded records how far a stream has read, and the error that has ended it, if any.
func (c *Crashes) StreamEnded(reached pglogrepl.LSN, err error) {
	if reached > c.furthest {
		c.furthest = reached
		c.count = 0
		c.wait = 0
		c.failedSearches.Store(0)
	}
	c.broken = err != nil && !errors.As(err, new(*delivery.RestartError)) && !errors.As(err, new(*delivery.PublishError))
}

// detect runs at the start of a session.
func (c *Crashes) detect(ctx context.Context, conn *pgx.Conn, log *slog.Logger) {
	statsReset := ""
	rows, err := postgres.QuerySimple(ctx, conn.PgConn(), "/* walrelay:stats-reset */ SELECT extract(epoch FROM stats_reset) FROM pg_stat_archiver")
	if err == nil && len(rows) == 1 {
		statsReset = rows[0][0]
	} else if c.broken {
		log.Info("cannot check whether PostgreSQL has crashed: streaming anyway", "error", err)
	}
	c.observeServer(statsReset)
}

// waitError returns a *postgres.ModeError while the stream must wait.
func (c *Crashes) waitError() error {
	if !time.Now().Before(c.retryAt) {
		return nil
	}

	remedy := "see PostgreSQL's log for the process that was terminated; if a walsender ran out of memory, give the server more or lower logical_decoding_work_mem"
	for _, bug := range []pgbugs.Bug{pgbugs.InvalidationGrowth, pgbugs.UseAfterFree} {
		if bug.Affects(c.version) {
			remedy = pgbugs.UpgradeAdvice(c.version) + ", and keep the slot; " + pgbugs.Name(c.version) + " has a bug: " + bug.What + "; also " + remedy
			break
		}
	}

	return &postgres.ModeError{
		Cause: postgres.CauseNoProgress,
		Reason: fmt.Sprintf("PostgreSQL has crashed %d times with the stream at %v, so decoding that WAL may be the cause: "+
			"the stream waits until %s, and events whose rows were deleted wait in the slot", c.count, c.furthest, c.retryAt.UTC().Format(time.RFC3339)),
		Remedy:    remedy + "; to try again at once, restart the relay",
		Transient: true,
	}
}
