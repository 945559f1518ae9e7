// Package reconcile finds the rows that are still pending although the stream has passed them. Sweep has them published, and
// KeptMarker marks those that RELAY_AFTER_PUBLISH=keep has published. Either runs on its own goroutine and connection, and
// reaches the session only through Requests.
package reconcile

import (
	"context"
	"log/slog"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5"

	"walrelay/checkpoint"
	"walrelay/internal/timing"
	"walrelay/postgres"
	"walrelay/postgres/table"
)

const (
	sweepRows     = 10_000                 // limits the rows of one round
	retryInterval = 5 * time.Second        // also the shortest pause between two rounds
	fenceInterval = 100 * time.Millisecond // how often a scan looks whether the stream has passed its fence
)

// Options are what a scan gets from its session.
type Options struct {
	Outbox   *table.Outbox
	Info     table.Info
	Log      *slog.Logger
	Connect  func(context.Context) (*pgx.Conn, error) // to the session's server
	Tracker  *checkpoint.Tracker
	Memory   *Memory
	Requests *Requests
}

// Memory is what outlives a session.
type Memory struct {
	// Missed holds the ids of pending rows that the stream never delivered. The next session checks them against the table,
	// so outdated ones are harmless. They must survive a change of the leader, or relays that take turns would each find the
	// rows and never publish them.
	Missed []string

	KeptRows atomic.Pointer[KeptRows] // nil unless a KeptMarker is running
	position position
}

// Requests is what a scan asks of the settle goroutine.
type Requests struct {
	Missed atomic.Pointer[[]string]  // end the session, so that the next one publishes these rows
	Check  atomic.Pointer[chan bool] // check the slot and the publication, and answer whether they are intact
}

// Sweep is the reconciliation scan. It finds pending rows that the stream will never deliver, such
// as those of an attached partition or those whose published_at was reset.
//
// A row that is pending in two consecutive rounds is a candidate. The sweep then writes a fence
// message to the WAL. The candidate was visible, so it committed before the fence. If it is still
// pending once the stream is settled up to the fence, the stream did not contain it. The row's age
// is irrelevant, so a lagging stream causes no duplicates.
//
// A failed round is logged and repeated, and never ends the session.
type Sweep struct {
	scanner
	interval time.Duration

	seen     []string // ids that were pending in the last round
	complete bool     // seen holds the first pending rows of the table, not a sample
	done     bool
}

// NewSweep continues where the last session's has stopped. With an interval of 0, it stops after one complete pass.
func NewSweep(o Options, interval time.Duration) *Sweep {
	p := &o.Memory.position
	if p.table != o.Info.TableOID {
		*p = position{table: o.Info.TableOID, rows: table.RangeRows}
	}
	return &Sweep{scanner: scanner{Options: o, position: p, once: interval == 0}, interval: interval}
}

// Run scans until it finds missed rows or ctx is cancelled.
func (sw *Sweep) Run(ctx context.Context) {
	for lastError := ""; ; {
		missed, err := sw.round(ctx)
		pause := retryInterval
		switch {
		case len(missed) > 0:
			sw.Requests.Missed.Store(&missed)
			return
		case sw.done || ctx.Err() != nil:
			return
		case err == nil:
			pause = max(pause, sw.interval)
			lastError = ""
		case !postgres.IsLockTimeout(err) && err.Error() != lastError:
			lastError = err.Error()
			sw.Log.Warn("the reconciliation scan failed and will be retried: streaming continues", "error", err)
		}

		if tooSlow(err) {
			pause = max(pause, sw.interval)
		}
		if timing.Sleep(ctx, pause) != nil {
			return
		}
	}
}

// round verifies the rows that the last round has seen, and scans again unless any were missed.
func (sw *Sweep) round(ctx context.Context) (missed []string, err error) {
	conn, err := sw.Connect(ctx)
	if err != nil {
		return nil, err
	}
	defer postgres.Close(conn.PgConn())

	missed, err = sw.verify(ctx, conn)
	if err != nil {
		return missed, err
	}
	if len(missed) > 0 || sw.done {
		return missed, nil
	}

	sw.seen, sw.complete, err = sw.scan(ctx, conn)
	if err != nil {
		sw.seen = nil
		sw.complete = false
		return nil, err
	}

	// Waiting for the next round only saves a fence message if a few rows are in flight.
	if len(sw.seen) == 0 || len(sw.seen) == sweepRows || sw.position.fullPass {
		return sw.verify(ctx, conn)
	}

	return nil, nil
}

// verify consumes sw.seen and returns the rows to publish from the table.
func (sw *Sweep) verify(ctx context.Context, conn *pgx.Conn) (missed []string, err error) {
	p := sw.position
	missed, err = StillPending(ctx, conn, sw.Outbox, sw.Info, sw.seen)
	if len(missed) > 0 {
		if err := sw.awaitFence(ctx, conn); err != nil {
			return nil, err
		}
		missed, err = StillPending(ctx, conn, sw.Outbox, sw.Info, missed)
	}

	switch {
	case err != nil:
		return nil, err
	case !sw.complete:
		p.fullPass = p.fullPass || len(missed) > 0
		missed = nil
	case len(sw.seen) < sweepRows:
		p.fullPass = false
		p.passed = ""
		sw.done = sw.once
	}

	sw.seen = nil
	sw.complete = false
	return missed, nil
}
