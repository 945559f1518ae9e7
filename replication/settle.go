package replication

import (
	"context"
	"fmt"
	"math"
	"time"

	"github.com/jackc/pgx/v5"

	"walrelay/checkpoint"
	"walrelay/internal/timing"
)

const (
	periodicInterval = time.Second // between two calls of serverWatch.check

	// never is the time until something that is not scheduled.
	never time.Duration = math.MaxInt64
)

// settleLoop is the loop of the goroutine that owns the SQL connection. It cannot reach the replication connection, the decoder or the window.
type settleLoop struct {
	sql      *pgx.Conn
	approval *approval
	work     *checkpoint.Waiter // a row was acknowledged
	distance *distance

	marker *marker
	ledger *ledger
	watch  *serverWatch
	scan   func(context.Context) // nil if the session has none
}

// run settles acknowledged rows and monitors the server.
func (l *settleLoop) run(ctx context.Context) error {
	defer l.ledger.second.close()
	if l.scan != nil {
		defer inBackground(ctx, l.scan)()
	}

	periodic := time.NewTicker(periodicInterval)
	defer periodic.Stop()
	if err := l.watch.check(ctx); err != nil {
		return err
	}
	if err := l.distance.measure(ctx, l.sql); err != nil {
		return err
	}

	for ctx.Err() == nil {
		if err := l.step(ctx, periodic.C); err != nil {
			return err
		}
	}
	return ctx.Err()
}

// step stores the progress and approves an LSN if that is due, and then either settles one batch or waits.
func (l *settleLoop) step(ctx context.Context, periodic <-chan time.Time) error {
	l.work.Arm() // before the tracker is read, or an acknowledgement in between would wake nobody
	batch := l.marker.next()
	if err := l.ledger.storeBetweenBatches(ctx, batch); err != nil {
		return err
	}

	if batchDue := l.marker.due(batch); batchDue > 0 {
		retryDue := l.marker.restart()
		return l.idle(ctx, periodic, min(batchDue, retryDue, l.ledger.progressDue(), l.ledger.approvalDue()))
	}

	if err := l.settle(ctx, batch); err != nil {
		return err
	}
	select {
	case <-periodic:
		return l.watch.check(ctx)
	default:
		return nil
	}
}

// settle marks or deletes the rows of a batch, and writes its dead letters. The order of its steps matters:
//
//  1. The checks that read the rows come first, because settling changes or deletes them.
//  2. walrelay_state shows the rows as published before they are settled, so that no later stream resends a settled row.
//     The rows after an unwritten dead letter are an exception, because the position cannot pass that.
//  3. The tracker gets the outcomes only after their commit, because it then lets the LSN be confirmed.
//  4. If the application has deleted a row, that is stored before the loop approves the LSN. After that, no stream would see the row again.
func (l *settleLoop) settle(ctx context.Context, batch []checkpoint.Pending) error {
	l.marker.begin(batch)
	if err := l.watch.beforeBatch(ctx, batch); err != nil {
		return err
	}
	if err := l.ledger.beforeBatch(ctx, batch); err != nil {
		return err
	}

	if err := l.ledger.storeDuring(ctx, batch, l.marker.change); err != nil {
		return fmt.Errorf("mark or delete %d published rows: %w", len(batch), err)
	}
	if err := l.marker.complete(ctx, batch); err != nil {
		return err
	}

	if err := l.ledger.afterBatch(ctx); err != nil {
		return err
	}
	return l.watch.afterBatch()
}

// idle waits for acknowledged rows, for the end of pause, or for the next periodic
// check, which it runs.
func (l *settleLoop) idle(ctx context.Context, periodic <-chan time.Time, pause time.Duration) error {
	var timeout <-chan time.Time
	if pause != never {
		timer := time.NewTimer(pause)
		defer timer.Stop()
		timeout = timer.C
	}

	select {
	case <-ctx.Done():
		return ctx.Err()
	case <-timeout:
		return nil
	case <-periodic:
		return l.watch.check(ctx)
	case <-l.work.C:
		if l.marker.hasFullBatch() || l.approval.pending() {
			return nil
		}
		return timing.Sleep(ctx, l.marker.pause())
	}
}
