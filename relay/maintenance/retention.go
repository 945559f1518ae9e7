package maintenance

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"sync/atomic"
	"time"

	"github.com/jackc/pglogrepl"
	"github.com/jackc/pgx/v5"
	"github.com/prometheus/client_golang/prometheus"

	"walrelay/delivery"
	"walrelay/internal/logonce"
	"walrelay/internal/timing"
	"walrelay/outbox"
	"walrelay/postgres"
	"walrelay/postgres/deadletter"
	"walrelay/postgres/table"
)

const (
	retentionInterval = time.Minute      // interval between retention runs
	countInterval     = time.Hour        // without OUTBOX_RETENTION, runs only count future partitions
	pooledInterval    = 10 * time.Minute // the least interval for a pooled table
	retentionBatch    = 1000             // rows per statement
	retentionPause    = 20 * time.Millisecond

	// Without integer ids, each round scans the whole table, so rounds are less frequent.
	fullScansPerRetention = 100
	maxFullScanInterval   = time.Hour
)

// retention deletes rows published more than OUTBOX_RETENTION ago, in throttled batches. With daily
// partitions, it drops expired partitions instead and creates future ones. It then erases the expired dead letters.
type retention struct {
	keep       time.Duration // OUTBOX_RETENTION; if 0, future partitions are counted and nothing is changed
	pooled     bool
	outbox     table.Outbox
	pool       *postgres.Pool
	partitions *partitions
	rows       rowConditions
	isLeader   func() bool
	log        *slog.Logger
	failures   failures
	deleted    prometheus.Counter
	last       prometheus.Gauge
	logged     logonce.Messages

	streamed func() (pglogrepl.LSN, bool) // see Options.Streamed
	unstored func() table.Unsent          // may be nil
	released time.Time                    // state.Ignored.Released, as of the last round
	prefixes map[outbox.Table]*unsentPrefix
	keeping  atomic.Pointer[postgres.FatalError] // why the last complete round has kept expired rows, or nil

	// Of the current round.
	interrupted bool // it has stopped early, because a session ended
	foundUnsent bool
}

func newRetention(o Options) *retention {
	r := &retention{keep: o.Retention, pooled: o.Pooled != nil, outbox: o.Outbox, log: o.Log,
		failures: failures{log: o.Log, failing: "old rows could not be deleted", recovered: "deleting old rows has resumed",
			count: prometheus.NewCounter(prometheus.CounterOpts{
				Name: "walrelay_retention_errors_total", Help: "Failed retention rounds."})},
		deleted: prometheus.NewCounter(prometheus.CounterOpts{
			Name: "walrelay_retention_rows_deleted_total", Help: "Published rows that were deleted because they were older than OUTBOX_RETENTION."}),
		last: prometheus.NewGauge(prometheus.GaugeOpts{
			Name: "walrelay_retention_last_success_timestamp_seconds", Help: "Unix time of the last successful retention round."}),
	}

	r.isLeader = func() bool {
		leads := o.IsLeader()
		r.interrupted = r.interrupted || !leads
		return leads
	}

	r.partitions = newPartitions(o)
	r.partitions.isLeader = r.isLeader
	r.partitions.empty = r.emptyPartition
	r.streamed = o.Streamed
	r.unstored = o.UnstoredIgnored
	r.prefixes = map[outbox.Table]*unsentPrefix{}
	r.pool = cmp.Or(o.RetentionPool, postgres.NewPool(o.Outbox.Database, 1))

	if r.keep > 0 {
		failing := prometheus.NewGaugeFunc(prometheus.GaugeOpts{
			Name: "walrelay_retention_failing",
			Help: "1 if the last retention round failed, or kept expired rows that were never sent. Absent on a standby, and without OUTBOX_RETENTION.",
		}, func() float64 { return delivery.Bit(r.problem() != nil) })
		o.Registry.MustRegister(r.deleted, r.failures.count, r.last, leaderGauge{failing, o.IsStandby})
	}

	return r
}

// problem returns why expired rows remain, or nil. Any goroutine may call it.
func (r *retention) problem() error {
	if err := r.failures.current(); err != nil {
		return err
	}
	if why := r.keeping.Load(); why != nil {
		return why
	}
	return nil
}

// interval returns the delay after a successful round.
func (r *retention) interval() time.Duration {
	least := retentionInterval
	if r.pooled {
		least = pooledInterval
	}
	if r.rows.integerID {
		return least
	}
	return min(max(least, r.keep/fullScansPerRetention), maxFullScanInterval)
}

// run runs rounds while this relay is the leader, until ctx is cancelled.
func (r *retention) run(ctx context.Context) {
	for ctx.Err() == nil {
		pause := time.Second // between leadership checks
		switch {
		case !r.isLeader():
			r.partitions.ahead.Reset() // only the leader exports this gauge
		case r.keep == 0:
			if err := r.round(ctx); err != nil {
				r.log.Debug("cannot count future partitions", "error", err)
			}
			pause = countInterval
		default:
			r.interrupted = false
			err := r.round(ctx)
			r.failures.record(ctx, err)
			if err != nil {
				pause = retentionInterval
			} else if !r.interrupted { // otherwise the next session repeats the round
				r.reportUnsent()
				r.last.SetToCurrentTime()
				pause = r.interval()
			}
		}

		_ = timing.Sleep(ctx, pause)
	}
}

func (r *retention) round(ctx context.Context) error {
	r.rows = rowConditions{}
	r.foundUnsent = false
	err := r.pool.With(ctx, func(conn *pgx.Conn) error {
		if r.keep > 0 || !r.pooled { // a pooled table leaves the connection to the next one if it can
			defer conn.Close(context.WithoutCancel(ctx)) // the round may change the role and timeouts
		}
		return r.roundOn(ctx, conn)
	})

	if r.rows.info.TableOID == 0 || !r.isLeader() { // OUTBOX_RETENTION is not set, or the outbox is unreadable
		return err
	}
	return errors.Join(err, r.eraseDeadLetters(ctx))
}

// eraseDeadLetters needs another connection than the rest of the round, which may have assumed the role of the outbox's owner.
func (r *retention) eraseDeadLetters(ctx context.Context) error {
	return r.pool.With(ctx, func(conn *pgx.Conn) error {
		defer conn.Close(context.WithoutCancel(ctx))
		return deadletter.For(&r.outbox).Erase(ctx, conn, r.rows.info, r.keep, throttle)
	})
}

// prepare sets r.rows. The order matters: the stream finds an unsent row before it passes the horizon.
func (r *retention) prepare(ctx context.Context, conn *pgx.Conn) (err error) {
	r.rows, err = readRowConditions(ctx, conn, &r.outbox, r.keep)
	if err != nil {
		return err
	}

	if own := r.rows.info.Model.OwnSQL(""); own != "true" {
		r.logged.Info(r.log, "retention deletes only the rows that satisfy this part of OUTBOX_PENDING, because others may be another publisher's", "condition", own)
	}

	streams := false
	if r.streamed != nil {
		_, streams = r.streamed()
	}
	if !streams {
		return r.excludeUnsent(ctx, conn, false)
	}

	read, lags, err := r.awaitStream(ctx, conn)
	if err != nil {
		return err
	}
	if err := r.excludeUnsent(ctx, conn, true); err != nil {
		return err
	}

	r.rows.expired += read
	if lags { // the stream may not even have read a partition that has expired
		r.rows.published += read
	}
	return nil
}

func (r *retention) roundOn(ctx context.Context, conn *pgx.Conn) error {
	var conditionsErr error // prevents deleting, but not creating partitions
	if r.keep > 0 {
		conditionsErr = r.prepare(ctx, conn)
	}

	l, err := r.partitions.read(ctx, conn)
	switch {
	case err != nil:
		return err
	case l == nil && r.keep > 0 && conditionsErr != nil:
		return conditionsErr
	case l == nil && r.keep > 0:
		return r.deleteRows(ctx, conn, r.outbox.Table)
	case l == nil:
		return nil
	case r.keep == 0:
		r.partitions.reportDaysAhead(l, nil)
		return nil
	}

	if err := r.partitions.assumeOwner(ctx, conn, l); err != nil {
		r.partitions.reportDaysAhead(l, err)
		return err
	}

	err = r.partitions.create(ctx, conn, l)
	r.partitions.reportDaysAhead(l, err)
	err = r.partitions.creating.failure(l.now, err)
	if conditionsErr != nil {
		return errors.Join(err, conditionsErr)
	}

	r.partitions.rows = r.rows
	err = errors.Join(err, r.partitions.dropping.failure(l.now, r.partitions.drop(ctx, conn, l)))
	if len(l.days) == 1 { // the last daily partition is never dropped, but its rows expire, as do those of other schemes
		err = errors.Join(err, r.deleteRows(ctx, conn, r.outbox.Table))
	} else if l.defaultPartition != nil {
		err = errors.Join(err, r.deleteRows(ctx, conn, *l.defaultPartition))
	}

	return err
}

// throttle sleeps four times as long as the last statement took, which limits retention to a fifth
// of one server core.
func throttle(ctx context.Context, began time.Time) error {
	return timing.Sleep(ctx, max(retentionPause, 4*time.Since(began)))
}
