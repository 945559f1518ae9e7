package main

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"syscall"
	"time"
)

const (
	openFor         = 5 * time.Second // duration of the slow writer's transactions
	settleTime      = 3 * time.Second // load before and after each transition
	transitionLimit = time.Minute
)

// transition is a failover or a mode change under load.
type transition struct {
	What       string  `json:"what"`
	Gap        float64 `json:"gap_seconds"` // the longest time in which no record was produced
	Records    int     `json:"records"`     // produced during the transition
	Duplicates int     `json:"repeated"`    // duplicates among Records
}

// between summarizes the records produced between two times.
func (f topicStats) between(what string, from, to time.Time) transition {
	m := transition{What: what}
	last := from
	for _, a := range f.arrivals {
		if a.at.Before(from) || a.at.After(to) {
			continue
		}
		m.Gap = max(m.Gap, a.at.Sub(last).Seconds())
		last = a.at
		m.Records++
		if a.duplicate {
			m.Duplicates++
		}
	}
	m.Gap = max(m.Gap, to.Sub(last).Seconds())
	return m
}

func (b *bench) transitions(ctx context.Context) error {
	for _, s := range []struct {
		name string
		run  func(*database, context.Context) error
	}{
		{"moves_slot", (*database).slotLossTrial}, {"moves_stop", (*database).freezeTrial}, {"moves_limit", (*database).walLimitTrial},
	} {
		d, err := b.database(ctx, s.name)
		if err != nil {
			return err
		}
		limited, cancel := context.WithTimeout(ctx, 4*transitionLimit)
		err = s.run(d, limited)
		cancel()
		if err := errors.Join(err, d.close()); err != nil {
			return fmt.Errorf("%s: %w", s.name, err)
		}
	}
	return nil
}

// failover measures the publishing gap and the duplicates when a standby replaces a killed leader.
func (b *bench) failover(ctx context.Context) error {
	for round := range b.rounds {
		d, err := b.database(ctx, fmt.Sprint("failover_", round))
		if err != nil {
			return err
		}
		if err := errors.Join(d.killTrial(ctx), d.close()); err != nil {
			return err
		}
	}
	return nil
}

// faultDelay returns how long to apply load before a fault. It is random so that faults do not
// always hit the same phase of a program's one-second timers.
func faultDelay() time.Duration { return 2*time.Second + rand.N(time.Second) }

func (d *database) recordTransition(m transition) {
	d.logf("%s: gap %.2f s, %d records, %d duplicates", m.What, m.Gap, m.Records, m.Duplicates)
	d.result.Transitions = append(d.result.Transitions, m)
	d.result.record(m.What+", gap", m.Gap, "s")
	d.result.record(m.What+", duplicates", float64(m.Duplicates), "")
}

// autoLaunch configures a relay in the default mode that creates its own slot and retries WAL mode
// quickly after losing it.
func (d *database) autoLaunch(env ...string) launch {
	return launch{url: d.url(), slot: d.slot("auto"), after: "mark", env: append([]string{"REPLICATION_RETRY_INTERVAL=2s"}, env...)}
}

// awaitStreaming waits until the slot is active and the relay has published the rows that predate
// it.
func (d *database) awaitStreaming(ctx context.Context, p *process, slot string) error {
	return d.until(ctx, p, "the relay is streaming",
		`SELECT EXISTS (SELECT FROM pg_replication_slots, walrelay_state WHERE slot_name = '`+slot+`' AND active AND phase = 'streaming')`)
}

func (d *database) until(ctx context.Context, p *process, what, sql string) error {
	ctx, cancel := context.WithTimeout(ctx, transitionLimit)
	defer cancel()
	for {
		var ok bool
		if err := d.conn.QueryRow(ctx, sql).Scan(&ok); err != nil {
			return fmt.Errorf("wait until %s: %w\n%s", what, errors.Join(err, p.checkRunning()), p.tail())
		}
		if ok {
			return nil
		}
		if err := sleepUntil(ctx, time.Now().Add(10*time.Millisecond)); err != nil {
			return fmt.Errorf("wait until %s: %w\n%s", what, err, p.tail())
		}
	}
}

// slotLossTrial drops the slot under load, with long transactions open, and waits until the relay
// is streaming again.
func (d *database) slotLossTrial(ctx context.Context) error {
	r := d.autoLaunch()
	p, err := d.start(ctx, r)
	if err != nil {
		return err
	}
	defer p.Kill()
	if err := d.awaitStreaming(ctx, p, r.slot); err != nil {
		return err
	}
	var dropped, made, back time.Time
	l := d.startLoad(ctx, transitionRate, openFor)
	err = func() error {
		if err := sleepUntil(ctx, time.Now().Add(settleTime)); err != nil {
			return err
		}
		dropped = time.Now()
		if err := d.drop(ctx, p, r.slot); err != nil {
			return err
		}
		if err := d.until(ctx, p, "a new slot is created", `SELECT EXISTS (SELECT FROM pg_replication_slots WHERE slot_name = '`+r.slot+`')`); err != nil {
			return err
		}
		made = time.Now()
		if err := d.awaitStreaming(ctx, p, r.slot); err != nil {
			return err
		}
		back = time.Now().Add(settleTime)
		return sleepUntil(ctx, back)
	}()
	committed, err := l.stop(err)
	if err != nil {
		return err
	}
	f, err := d.stopAndCheck(ctx, p)
	if err != nil {
		return err
	}
	d.recordTransition(f.between("WAL to polling, slot dropped", dropped, made))
	resumed := f.between(fmt.Sprintf("polling to WAL, with concurrent %.0f s transactions", openFor.Seconds()), made, back)
	d.recordTransition(resumed)
	d.result.recordViolations("lost, slot dropped under load", committed-f.distinct)
	d.result.recordViolations("out of order, slot dropped under load", f.reordered)

	return nil
}

func (d *database) drop(ctx context.Context, p *process, slot string) error {
	return d.until(ctx, p, "the slot is dropped",
		`SELECT NOT coalesce(bool_or(CASE WHEN active THEN pg_terminate_backend(active_pid) ELSE pg_drop_replication_slot(slot_name) IS NULL END), false)
		FROM pg_replication_slots WHERE slot_name = '`+slot+`'`)
}

// stopAndCheck waits until every row is marked, stops the relay and checks its topic.
func (d *database) stopAndCheck(ctx context.Context, p *process) (f topicStats, err error) {
	if err := d.until(ctx, p, "every row is marked as published", `SELECT NOT EXISTS (SELECT FROM outbox WHERE published_at IS NULL)`); err != nil {
		return f, err
	}
	if err := p.stop(); err != nil {
		return f, err
	}
	return d.check(ctx, p.topic)
}

// killTrial measures failover after kill -9 of the leader, in both modes.
func (d *database) killTrial(ctx context.Context) error {
	for _, mode := range []string{"wal", polling} {
		if err := d.takeover(ctx, mode, syscall.SIGKILL); err != nil {
			return err
		}
	}
	return nil
}

// freezeTrial measures failover after SIGSTOP of the leader, which resembles an unreachable host.
func (d *database) freezeTrial(ctx context.Context) error {
	for _, mode := range []string{"wal", polling} {
		if err := d.takeover(ctx, mode, syscall.SIGSTOP); err != nil {
			return err
		}
	}
	return nil
}

func (d *database) takeover(ctx context.Context, mode string, signal syscall.Signal) error {
	r := d.autoLaunch()
	r.mode, r.slot = mode, d.slot(mode)
	leader, err := d.start(ctx, r)
	if err != nil {
		return err
	}
	defer leader.Kill()
	holds := `SELECT EXISTS (SELECT FROM pg_locks WHERE locktype = 'advisory' AND granted ` +
		`AND database = (SELECT oid FROM pg_database WHERE datname = current_database()))`
	if err := d.until(ctx, leader, "the leader has the lock", holds); err != nil {
		return err
	}
	second := r
	second.name = r.slot + "_standby"
	standby, err := d.start(ctx, second)
	if err != nil {
		return err
	}
	defer standby.Kill()
	var ended, over time.Time
	l := d.startLoad(ctx, transitionRate, 0)
	err = func() error {
		if err := sleepUntil(ctx, time.Now().Add(faultDelay())); err != nil {
			return err
		}
		if err := leader.checkRunning(); err != nil {
			return err
		}
		ended = time.Now()
		if err := syscall.Kill(leader.Pid(), signal); err != nil {
			return fmt.Errorf("signal the leader: %w", err)
		}
		id, err := d.lastRow(ctx)
		if err != nil {
			return err
		}
		later := fmt.Sprintf(`SELECT EXISTS (SELECT FROM outbox WHERE id >= %s + %d AND published_at IS NOT NULL)`, id, transitionRate*loadRows)
		if err := d.until(ctx, standby, "the standby publishes new rows", later); err != nil {
			return err
		}
		over = time.Now().Add(settleTime)
		return sleepUntil(ctx, over)
	}()
	committed, err := l.stop(err)
	if err != nil {
		return err
	}
	f, err := d.stopAndCheck(ctx, standby)
	if err != nil {
		return err
	}
	what := map[syscall.Signal]string{syscall.SIGKILL: "kill -9", syscall.SIGSTOP: "SIGSTOP"}[signal]
	d.recordTransition(f.between(fmt.Sprintf("failover after %s, %s", what, mode), ended, over))
	d.result.recordViolations(fmt.Sprintf("lost, failover after %s, %s", what, mode), committed-f.distinct)
	return nil
}

// walLimitTrial keeps the broker down under load until the slot exceeds its WAL retention limit.
func (d *database) walLimitTrial(ctx context.Context) error {
	const limit = 64 << 20
	r := d.autoLaunch("REPLICATION_MAX_RETAINED_WAL=64MiB")
	p, err := d.start(ctx, r)
	if err != nil {
		return err
	}
	defer p.Kill()
	if err := d.awaitStreaming(ctx, p, r.slot); err != nil {
		return err
	}
	l := d.startLoad(ctx, transitionRate, 0)
	var retained int64 // peak retained WAL
	var took time.Duration
	err = func() error {
		if err := sleepUntil(ctx, time.Now().Add(settleTime)); err != nil {
			return err
		}
		d.logf("stopping the broker until the slot retains more than %d MiB of WAL", limit>>20)
		if err := d.broker.Kill(); err != nil {
			return err
		}
		began := time.Now()
		for {
			var now *int64
			if _, err := d.conn.Exec(ctx, `SELECT pg_logical_emit_message(false, 'fill', repeat('x', 1000000))`); err != nil {
				return fmt.Errorf("write WAL: %w", err)
			}
			if err := d.conn.QueryRow(ctx, `SELECT max(pg_current_wal_lsn() - restart_lsn)::bigint FROM pg_replication_slots WHERE slot_name = $1`,
				r.slot).Scan(&now); err != nil {
				return fmt.Errorf("query the slot: %w", err)
			}
			if now == nil {
				break
			}
			retained = max(retained, *now)
			if err := errors.Join(sleepUntil(ctx, time.Now().Add(50*time.Millisecond)), p.checkRunning()); err != nil {
				return fmt.Errorf("wait until the slot is dropped: %w\n%s", err, p.tail())
			}
		}
		took = time.Since(began)
		if err := d.broker.Start(ctx); err != nil {
			return err
		}
		return d.awaitStreaming(ctx, p, r.slot)
	}()
	committed, err := l.stop(err)
	if err != nil {
		return err
	}
	f, err := d.stopAndCheck(ctx, p)
	if err != nil {
		return err
	}
	lost := committed - f.distinct
	d.logf("the slot was dropped after %.1f s, with at most %d MiB of WAL: %d committed, %d lost, %d out of order, %d duplicates",
		took.Seconds(), retained>>20, committed, lost, f.reordered, f.duplicates)
	d.result.record("peak retained WAL, broker outage, limit 64 MiB", mib(retained), "MiB")
	d.result.recordViolations("lost, slot dropped during a broker outage", lost)
	d.result.recordViolations("out of order, slot dropped during a broker outage", f.reordered)
	return nil
}
