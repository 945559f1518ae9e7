package main

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"time"
)

const (
	killRate    = 500 // events per second when a peer is killed
	noiseRows   = 100 // 1 kB rows per transaction in a table outside the publication
	noisePause  = 50 * time.Millisecond
	confirmTime = 5 * time.Second // time for an idle peer to confirm its position
)

// peerIdle publishes one event and then measures how much unrelated WAL the peer's slot retains.
func (d *database) peerIdle(ctx context.Context, p peer, r *peerResult) (err error) {
	if p.launch.mode == polling {
		return nil
	}

	proc, l, err := d.startPeer(ctx, p)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, d.stopPeer(proc)) }()
	if _, err := d.conn.Exec(ctx, insert("1", "1", overrides{})); err != nil {
		return err
	}
	if _, err := d.follow(ctx, proc, 1); err != nil {
		return err
	}

	written, retained, err := d.idleRetention(ctx, l.slot)
	if err != nil {
		return err
	}
	r.record("WAL written while the outbox is idle", mib(written), "MiB")
	r.record("of which the slot retains", mib(retained), "MiB")
	return nil
}

// peerKill kills the peer under load, restarts it and counts duplicate and lost events.
func (d *database) peerKill(ctx context.Context, p peer, r *peerResult) (err error) {
	if p.id == exactlyOnce {
		return nil // database.check cannot read topics with transaction markers
	}

	proc, l, err := d.startPeer(ctx, p)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, d.stopPeer(proc)) }()

	load := d.startLoad(ctx, killRate/loadRows)
	committed, err := load.stop(func() error {
		if _, err := d.follow(ctx, proc, 1); err != nil {
			return err
		}
		if err := errors.Join(sleepUntil(ctx, time.Now().Add(faultDelay())), proc.checkRunning(), proc.Kill()); err != nil {
			return err
		}

		r.record(fmt.Sprintf("events before kill -9, at %d/s", killRate), float64(load.committed.Load()), "")
		// Let in-flight requests finish, so that the next record comes from the new process.
		if err := sleepUntil(ctx, time.Now().Add(sampleInterval)); err != nil {
			return err
		}

		before, err := d.recordCount(ctx, proc.topic)
		if err != nil {
			return err
		}

		l.name = l.slot + "_again"
		restarted, err := d.start(ctx, l)
		if err != nil {
			return err
		}

		proc = restarted
		s, err := d.follow(ctx, proc, before+1)
		if err == nil {
			r.record("process restart to first record", s.last.at.Sub(proc.started).Seconds(), "s")
		}
		return err
	}())
	if err != nil {
		return err
	}

	f, err := d.awaitEvents(ctx, proc, committed)
	if err != nil {
		return err
	}
	r.record("duplicates after kill -9", float64(f.duplicates), "")
	r.record("lost after kill -9", float64(committed-f.distinct), "")
	if f.distinct < committed {
		return fmt.Errorf("%d events were lost after kill -9", committed-f.distinct)
	}
	return nil
}

// idleRetention writes to another table. It returns the bytes of WAL written meanwhile and how many
// of those the slot still retains; older WAL is not counted.
func (d *database) idleRetention(ctx context.Context, slot string) (written, retained int64, err error) {
	began, err := d.position(ctx)
	if err != nil {
		return 0, 0, err
	}
	if _, err := d.conn.Exec(ctx, "CREATE TABLE noise (note text)"); err != nil {
		return 0, 0, err
	}

	for until := time.Now().Add(d.duration); time.Now().Before(until); {
		if _, err := d.conn.Exec(ctx, "INSERT INTO noise SELECT repeat(md5(n::text), 32) FROM generate_series(1, $1::int) n", noiseRows); err != nil {
			return 0, 0, err
		}
		if err := sleepUntil(ctx, time.Now().Add(noisePause)); err != nil {
			return 0, 0, err
		}
	}

	// restart_lsn advances only past a running-transactions record, which a checkpoint writes.
	for range 2 {
		if _, err := d.conn.Exec(ctx, "CHECKPOINT"); err != nil {
			return 0, 0, err
		}
		if err := sleepUntil(ctx, time.Now().Add(confirmTime/2)); err != nil {
			return 0, 0, err
		}
	}

	err = d.conn.QueryRow(ctx,
		`SELECT pg_wal_lsn_diff(pg_current_wal_lsn(), $1::pg_lsn)::bigint, pg_wal_lsn_diff(pg_current_wal_lsn(), greatest(restart_lsn, $1::pg_lsn))::bigint
		FROM pg_replication_slots WHERE slot_name = $2`, began, slot).Scan(&written, &retained)
	return written, retained, err
}

// awaitEvents waits until the topic has every event or stops growing.
func (d *database) awaitEvents(ctx context.Context, p *process, events int) (f topicStats, err error) {
	for quiet, last := time.Now(), int64(0); ; {
		n, err := d.recordCount(ctx, p.topic)
		if err != nil {
			return f, err
		}
		if n > last {
			quiet = time.Now()
			last = n
		}
		if time.Since(quiet) > time.Second {
			f, err = d.check(ctx, p.topic)
			if err != nil {
				return f, err
			}
			if f.distinct >= events || time.Since(quiet) > arriveWait/2 {
				return f, nil
			}
		}
		if err := errors.Join(sleepUntil(ctx, time.Now().Add(100*time.Millisecond)), p.checkRunning()); err != nil {
			return f, err
		}
	}
}

// faultDelay returns how long to apply load before a fault. It is random so that faults do not
// always hit the same phase of a program's one-second timers.
func faultDelay() time.Duration { return 2*time.Second + rand.N(time.Second) }
