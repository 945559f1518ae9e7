package main

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"walrelay/checkpoint"
	"walrelay/internal/localdev/child"
	"walrelay/postgres/settle"
)

// statementRows is the number of rows that the relay marks with one statement.
const statementRows = 2000

// withBacklog calls measure with a new database that has a backlog in the slot "backlog". Reusing
// one would change the free space and the order of the rows, and add the WAL of earlier runs.
func (b *bench) withBacklog(ctx context.Context, name string, k shape, measure func(*database) error) error {
	d, err := b.databaseOf(ctx, name, k)
	if err != nil {
		return err
	}

	err = d.slots(ctx, "backlog")
	if err == nil {
		err = d.fill(ctx, d.rows, perTransaction, overrides{})
	}
	if err == nil {
		err = measure(d)
	}
	return errors.Join(err, d.close())
}

// markBacklog publishes and marks the backlog of withBacklog.
func (d *database) markBacklog(ctx context.Context, what string, t trial) (drainResult, error) {
	t.slot = "backlog"
	t.after = "mark"
	f, err := d.drainWithRelay(ctx, t, d.rows)
	if err != nil {
		return f, fmt.Errorf("%s: %w", what, err)
	}

	f.What = what
	d.logDrain(f)
	d.result.record("until marked, "+what, f.Settled, "rows/s")
	return f, nil
}

// marking measures catch-up until the last row is marked as published.
func (b *bench) marking(ctx context.Context) error {
	const relay, hot, worker, bare, versus = "default table", "HOT layout", "polling worker", "bare UPDATE", "--versus"
	trials := map[string]trial{worker: {self: []string{workerCommand}}, versus: {binary: b.versus}}
	order := []string{bare, hot, worker, relay}
	ratios := [][2]string{{relay, worker}, {hot, worker}, {relay, bare}}
	if b.versus != "" {
		order = append(order, versus)
		ratios = append(ratios, [2]string{relay, versus})
	}

	for round := range b.rounds {
		rates := map[string]float64{}
		for i, what := range order {
			err := b.withBacklog(ctx, fmt.Sprintf("marking_%d_%d", round, i), shape{hot: what == hot}, func(d *database) (err error) {
				if what == bare {
					rates[what], err = d.compareStatements(ctx)
					return err
				}
				f, err := d.markBacklog(ctx, what, trials[what])
				rates[what] = f.Settled
				return err
			})
			if err != nil {
				return err
			}
		}

		for _, r := range ratios {
			b.result.record("until marked, "+r[0]+" ÷ "+r[1], rates[r[0]]/rates[r[1]], "")
		}
		slices.Reverse(order)
	}
	return nil
}

// statementCost is what PostgreSQL spent on one kind of statement.
type statementCost struct {
	rows, walBytes float64
	elapsed, cpu   time.Duration
}

// compareStatements marks alternate batches with a bare UPDATE and with the relay's statement,
// and records their costs. It returns the rows per second of the bare UPDATE.
func (d *database) compareStatements(ctx context.Context) (float64, error) {
	options, err := defaultOptions()
	if err != nil {
		return 0, err
	}

	rows, err := d.orderedRows(ctx)
	if err != nil {
		return 0, err
	}

	target := settle.TimestampTarget(options.Table, options.Columns, checkpoint.Mark)
	target.ByID = true
	settler := settle.NewSettler(d.conn, target, nil)
	if err := settler.Prepare(ctx); err != nil {
		return 0, err
	}

	var bare, own statementCost
	for batch := range slices.Chunk(rows, 2*statementRows) {
		var ids []int64
		for _, p := range batch[:len(batch)/2] {
			ids = append(ids, p.Row.RowID)
		}

		err := errors.Join(d.charge(ctx, &bare, len(ids), func() error {
			_, err := d.conn.Exec(ctx, "UPDATE outbox SET published_at = now() WHERE id = ANY($1)", ids)
			return err
		}), d.charge(ctx, &own, len(batch)-len(ids), func() error {
			_, err := settler.Settle(ctx, batch[len(ids):], nil)
			return err
		}))
		if err != nil {
			return 0, err
		}
	}

	bare.record(&d.result, "bare UPDATE")
	own.record(&d.result, "the relay's UPDATE")
	return bare.rows / bare.elapsed.Seconds(), nil
}

// orderedRows returns all rows as a tracker passes them to the settler, with their ordering keys.
func (d *database) orderedRows(ctx context.Context) ([]checkpoint.Pending, error) {
	tracker := checkpoint.NewTracker(checkpoint.Options{Rows: d.rows, Settles: true})
	if err := tracker.Open(1, 1); err != nil {
		return nil, err
	}

	var key []byte
	rows, _ := d.conn.Query(ctx, "SELECT id, event_id, aggregate_id FROM outbox ORDER BY id") // Scan reports the error
	err := settle.Keys{}.Scan(rows, func(row checkpoint.Row) error {
		tracker.OrderBy(key)
		tracker.AddResolved(row)
		return nil
	}, &key)
	return tracker.Pending(nil, d.rows), err
}

// charge adds the cost of a statement on d.conn to c.
func (d *database) charge(ctx context.Context, c *statementCost, rows int, run func() error) error {
	read := func() (cpu time.Duration, wal float64, err error) {
		err = d.conn.QueryRow(ctx, "SELECT pg_current_wal_insert_lsn() - '0/0'").Scan(&wal)
		if err == nil {
			cpu, err = child.CPU(int(d.conn.PgConn().PID()))
		}
		return cpu, wal, err
	}

	cpuBefore, walBefore, err := read()
	if err != nil {
		return err
	}

	began := time.Now()
	if err := run(); err != nil {
		return err
	}

	c.elapsed += time.Since(began)
	cpu, wal, err := read()
	c.rows = c.rows + float64(rows)
	c.cpu = c.cpu + cpu - cpuBefore
	c.walBytes = c.walBytes + wal - walBefore
	return err
}

func (c statementCost) record(r *result, what string) {
	r.record(what+" on one connection", c.rows/c.elapsed.Seconds(), "rows/s")
	r.record(what+", CPU of PostgreSQL", float64(c.cpu.Microseconds())/c.rows, "µs/row")
	r.record(what+", WAL", c.walBytes/c.rows, "B/row")
}
