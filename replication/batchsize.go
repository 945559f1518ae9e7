package replication

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/jackc/pgx/v5"

	"walrelay/checkpoint"
	"walrelay/postgres"
)

// distance adapts settling to a server that is far away. A batch costs several round trips, so
// batches grow during a backlog. The stream must not wait that long for its progress to be stored,
// so another connection does that meanwhile. It belongs to the settle goroutine.
type distance struct {
	roundTrip time.Duration
	batch     int // rows of the next batch

	conn    *pgx.Conn // stores the progress during a batch; nil without a backlog
	used    time.Time
	refused bool // conn could not be opened
}

const (
	distantRoundTrip = 5 * time.Millisecond // from here on, a server counts as distant
	roundTripSamples = 3

	// A batch should last batchRoundTrips round trips, within these limits.
	batchRoundTrips = 30
	maxBatchTime    = 2 * time.Second
	maxBatchRows    = 100_000
)

func (d *distance) distant() bool { return d.roundTrip >= distantRoundTrip }

// measure determines the round-trip time. It takes the minimum, because load adds noise.
func (d *distance) measure(ctx context.Context, conn *pgx.Conn) error {
	for n := 1; n == 1 || n <= roundTripSamples && d.distant(); n++ {
		began := time.Now()
		if _, err := postgres.QuerySimple(ctx, conn.PgConn(), "/* walrelay:ping */ SELECT 1"); err != nil {
			return fmt.Errorf("measure the round-trip time: %w", err)
		}
		if took := time.Since(began); n == 1 || took < d.roundTrip {
			d.roundTrip = took
		}
	}
	return nil
}

// rowsAfter returns the size of the next batch, given the size and duration of the last one.
func (d *distance) rowsAfter(rows int, took time.Duration) int {
	target := min(batchRoundTrips*d.roundTrip, maxBatchTime)
	return int(min(float64(rows)*float64(target)/float64(max(took, d.roundTrip)), maxBatchRows))
}

func (d *distance) close() {
	if d.conn != nil {
		postgres.Close(d.conn.PgConn())
		d.conn = nil
	}
}

// storeBetweenBatches stores the progress, unless that will happen during the next batch.
func (st *settling) storeBetweenBatches(ctx context.Context, next []checkpoint.Pending) error {
	d := &st.distance
	if d.conn != nil && len(next) >= st.source.batch && !hasDeadLetters(next) {
		return nil
	}
	if time.Since(d.used) > monitorInterval {
		d.close()
	}
	return st.storeAndApprove(ctx, st.sql)
}

func (st *settling) storeAndApprove(ctx context.Context, conn *pgx.Conn) error {
	if err := st.storeProgress(ctx, conn, false); err != nil {
		return err
	}
	return st.approve(ctx, conn)
}

// runBatch calls settle, which must use nothing of the session but its SQL connection. During a
// backlog on a distant server it stores the progress concurrently, and sizes the next batch.
func (st *settling) runBatch(ctx context.Context, rows []checkpoint.Pending, settle func() error) error {
	d := &st.distance
	if len(rows) < st.source.batch || !d.distant() || !st.defersSettling() {
		return settle()
	}

	var stored error
	stop := func() {}
	if hasDeadLetters(rows) { // a progress that is newer than a dead letter must cover it; see deadletter.Store.LastPosition
		d.close()
	} else {
		stop = inBackground(ctx, func(running context.Context) { stored = st.storeUntil(ctx, running.Done()) })
	}

	began := time.Now()
	err := settle()
	took := time.Since(began)
	stop()

	// The stream refills the other half of the tracker during a batch.
	d.batch = min(d.rowsAfter(len(rows), took), st.tracker.Capacity()/2)
	d.used = time.Now()
	return errors.Join(err, stored)
}

// storeUntil stores the progress whenever that is due, until done is closed. A failed write must
// end the session, because it could still arrive and replace a later one.
func (st *settling) storeUntil(ctx context.Context, done <-chan struct{}) (err error) {
	d := &st.distance
	if d.conn == nil && !d.refused {
		d.conn, err = st.connectSameServer(ctx)
		if err != nil && ctx.Err() == nil {
			st.log.Info("cannot open another connection to store the progress: catching up more slowly", "error", err)
		}
		d.refused = err != nil
	}

	for !d.refused {
		if err := st.storeAndApprove(ctx, d.conn); err != nil {
			return err
		}
		select {
		case <-done:
			return nil
		case <-time.After(distantRoundTrip):
		}
	}

	return nil
}
