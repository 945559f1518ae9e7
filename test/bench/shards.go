package main

import (
	"context"
	"errors"
	"fmt"
	"net/url"
	"slices"
	"time"

	"github.com/jackc/pgx/v5"

	"walrelay/internal/localdev/child"
	"walrelay/test/harness/delay"
)

// With these values, round trips limit a poller long before the CPU does.
const (
	shardRoundTrip = 40 * time.Millisecond
	shardBatchRows = 250

	shardWarmUpRows = 1000 // one for each key, so that every shard gets some
)

// shards compares sharded relays with an unsharded one, each on a new table.
func (b *bench) shards(ctx context.Context) error {
	cases := []struct {
		label, unit, mode, after string
		table                    shape
		counts                   []int
		measure                  func(*database, context.Context, launch, int) (float64, error)
	}{
		{"distant polling", "rows/s", polling, "mark", shape{}, []int{1, 4}, (*database).shardedPollRate},
		{"busiest walsender, keep", "µs/row", "wal", "keep", shape{}, []int{1, 2, 4}, (*database).busiestWalsender},
		{"busiest walsender, mark", "µs/row", "wal", "mark", shape{}, []int{1, 2, 4}, (*database).busiestWalsender},
		{"walsender without rows, mark", "µs/row", "wal", "mark", shape{}, []int{2}, (*database).walsenderWithoutRows},
		{"busiest walsender, mark with --hot", "µs/row", "wal", "mark", shape{hot: true}, []int{1, 2, 4}, (*database).busiestWalsender},
	}

	for round := range b.rounds {
		var unsharded float64 // a case without the count 1 is compared with the case before it
		for i, c := range cases {
			for _, n := range c.counts {
				d, err := b.databaseOf(ctx, fmt.Sprintf("shards_%d_%d_%d", round, i, n), c.table)
				if err != nil {
					return err
				}

				setting := fmt.Sprint("RELAY_SHARDS=", n)
				limited, done := context.WithTimeout(ctx, 3*arriveWait)
				var value float64
				err = d.commandWith(limited, setting, "migrate", "up")
				if err == nil {
					value, err = c.measure(d, limited, launch{url: d.url(), slot: d.name, mode: c.mode, after: c.after, env: []string{setting}}, n)
				}

				done()
				if err := errors.Join(err, d.close()); err != nil {
					return err
				}

				b.result.record(c.label+", "+setting, value, c.unit)
				if n == 1 {
					unsharded = value
				} else {
					b.result.record(c.label+", "+setting+" ÷ 1", value/unsharded, "")
				}
			}
		}
	}
	return nil
}

// shardedPollRate commits a fifth of --rows at once while the relay polls through a delay, and
// returns the rate from that commit to the last record.
func (d *database) shardedPollRate(ctx context.Context, r launch, _ int) (float64, error) {
	u, err := url.Parse(r.url)
	if err != nil {
		return 0, err
	}

	proxy, err := delay.Listen()
	if err != nil {
		return 0, err
	}
	defer proxy.Close()

	proxy.To(u.Host)
	u.Host = proxy.Addr()
	r.url = u.String()
	r.env = append(r.env, "POLLING_INTERVAL=10ms", fmt.Sprint("POLLING_BATCH_ROWS=", shardBatchRows))
	p, err := d.start(ctx, r)
	if err != nil {
		return 0, err
	}
	defer p.Kill()
	defer d.deleteTopics(p.topic)

	var rate float64
	var total int64
	for _, rows := range []int{shardWarmUpRows, d.rows / 5} {
		if _, err := d.conn.Exec(ctx, insert("1", fmt.Sprint(rows), overrides{})); err != nil {
			return 0, fmt.Errorf("insert rows: %w", err)
		}

		committed := time.Now()
		total += int64(rows)
		s, err := d.follow(ctx, p, total)
		if err != nil {
			return 0, err
		}
		rate = float64(rows) / s.last.at.Sub(committed).Seconds()
		proxy.SetRoundTrip(shardRoundTrip) // the warm-up runs without the delay
	}
	return rate, errors.Join(p.stop(), d.verifyCount(ctx, p.topic, total))
}

func (d *database) busiestWalsender(ctx context.Context, r launch, shards int) (float64, error) {
	return d.walsenderCPU(ctx, r, shards, slices.Max)
}

// walsenderWithoutRows gives all rows one key and measures a shard whose filter matches none. No
// number of shards can reduce a walsender's CPU time below that.
func (d *database) walsenderWithoutRows(ctx context.Context, r launch, shards int) (float64, error) {
	if _, err := d.conn.Exec(ctx, "ALTER TABLE outbox ALTER partition_key SET DEFAULT 'k'"); err != nil {
		return 0, fmt.Errorf("set the key of all rows: %w", err)
	}
	return d.walsenderCPU(ctx, r, shards, slices.Min)
}

// walsenderCPU returns the CPU time of the chosen walsender per row of a backlog. It includes
// decoding the WAL of the relay's own updates.
func (d *database) walsenderCPU(ctx context.Context, r launch, shards int, choose func([]time.Duration) time.Duration) (float64, error) {
	const caughtUp = `SELECT count(*) = $1 FROM pg_stat_replication r JOIN pg_replication_slots s ON s.active_pid = r.pid
		WHERE s.database = current_database() AND r.state = 'streaming' AND r.sent_lsn >= pg_current_wal_flush_lsn()`
	r.env = append(r.env, "RELAY_EXISTING_ROWS=auto")
	first, err := d.start(ctx, r) // creates the slots
	if err != nil {
		return 0, err
	}
	defer first.Kill()
	defer d.deleteTopics(first.topic)
	if err := errors.Join(d.awaitTrue(ctx, first, caughtUp, shards), first.stop(), d.fill(ctx, d.rows, perTransaction, overrides{})); err != nil {
		return 0, err
	}

	r.name = d.name + "_backlog"
	p, err := d.start(ctx, r)
	if err != nil {
		return 0, err
	}
	defer p.Kill()

	_, err = d.follow(ctx, p, int64(d.rows))
	if err == nil && r.after == "mark" {
		err = d.awaitTrue(ctx, p, "SELECT NOT EXISTS (SELECT FROM outbox WHERE published_at IS NULL)")
	}
	if err := errors.Join(err, d.awaitTrue(ctx, p, caughtUp, shards)); err != nil {
		return 0, err
	}

	var pid int
	var times []time.Duration
	rows, _ := d.conn.Query(ctx, "SELECT active_pid FROM pg_replication_slots WHERE database = current_database()")
	_, err = pgx.ForEachRow(rows, []any{&pid}, func() error {
		cpu, err := child.CPU(pid)
		times = append(times, cpu)
		return err
	})
	if err != nil {
		return 0, err
	}
	return float64(choose(times).Microseconds()) / float64(d.rows), errors.Join(p.stop(), d.verifyCount(ctx, p.topic, int64(d.rows)))
}

// awaitTrue repeats a query until it returns true.
func (d *database) awaitTrue(ctx context.Context, p *process, sql string, args ...any) error {
	for ; ; time.Sleep(sampleInterval) {
		var holds bool
		if err := errors.Join(d.conn.QueryRow(ctx, sql, args...).Scan(&holds), p.checkRunning()); err != nil {
			return fmt.Errorf("%s: %w\n%s", sql, err, p.tail())
		}
		if holds {
			return nil
		}
	}
}
