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

const (
	distantRoundTrip = 5 * time.Millisecond // from here on, a server counts as distant
	roundTripSamples = 3

	// A batch should last batchRoundTrips round trips, within these limits.
	batchRoundTrips = 30
	maxBatchTime    = 2 * time.Second
	maxBatchRows    = 100_000
)

// distance is how far away the server is. A batch costs several round trips, so the marker lets batches grow during a backlog.
// The stream must not wait that long for its progress to be stored, so the ledger does that on a second connection meanwhile.
type distance struct {
	env       *env
	roundTrip time.Duration
}

func (d *distance) distant() bool { return d.roundTrip >= distantRoundTrip }

// slows reports whether the batch is part of a backlog on a distant server.
func (d *distance) slows(batch []checkpoint.Pending) bool {
	return len(batch) >= d.env.fullBatch && d.distant() && d.env.defersSettling()
}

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

// secondConn stores the progress during a batch.
type secondConn struct {
	conn    *pgx.Conn // nil without a backlog
	used    time.Time
	refused bool // it could not be opened
}

func (c *secondConn) close() {
	if c.conn != nil {
		postgres.Close(c.conn.PgConn())
		c.conn = nil
	}
}

// storeDuring calls change. During a backlog on a distant server it stores the progress concurrently.
func (l *ledger) storeDuring(ctx context.Context, batch []checkpoint.Pending, change func(context.Context, []checkpoint.Pending) error) error {
	if !l.distance.slows(batch) {
		return change(ctx, batch)
	}

	var stored error
	stop := func() {}
	if hasDeadLetters(batch) { // a progress that is newer than a dead letter must cover it; see deadletter.Store.LastPosition
		l.second.close()
	} else {
		stop = inBackground(ctx, func(running context.Context) { stored = l.storeUntil(ctx, running.Done()) })
	}

	err := change(ctx, batch)
	stop()
	l.second.used = time.Now()
	return errors.Join(err, stored)
}

// storeUntil stores the progress whenever that is due, until done is closed. A failed write must
// end the session, because it could still arrive and replace a later one.
func (l *ledger) storeUntil(ctx context.Context, done <-chan struct{}) (err error) {
	c := &l.second
	if c.conn == nil && !c.refused {
		c.conn, err = l.env.connectSameServer(ctx)
		if err != nil && ctx.Err() == nil {
			l.env.log.Info("cannot open another connection to store the progress: catching up more slowly", "error", err)
		}
		c.refused = err != nil
	}

	for !c.refused {
		if err := l.storeAndApprove(ctx, c.conn); err != nil {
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
