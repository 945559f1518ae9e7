package main

import (
	"context"
	"errors"
	"fmt"
	"time"

	"walrelay/migrations"
)

const (
	polling      = "polling"
	pollInterval = 500 * time.Millisecond // the default POLLING_INTERVAL
)

// polling measures polling mode: catch-up, latency with and without NOTIFY, and idle cost.
func (b *bench) polling(ctx context.Context) error {
	d, err := b.database(ctx, polling)
	if err != nil {
		return err
	}
	err = d.polls(ctx)
	return errors.Join(err, d.close(), execute(ctx, b.pg.SocketURL("postgres"), "DROP ROLE IF EXISTS "+idleRole))
}

func (d *database) polls(ctx context.Context) error {
	for _, after := range []string{"mark", "delete"} {
		if _, err := d.conn.Exec(ctx, "TRUNCATE outbox RESTART IDENTITY"); err != nil {
			return fmt.Errorf("empty the table: %w", err)
		}
		if err := d.fill(ctx, d.rows, perTransaction, overrides{}); err != nil {
			return err
		}
		f, err := d.drainByPolling(ctx, after)
		if err != nil {
			return err
		}
		d.logDrain(f)
		d.result.Polled = append(d.result.Polled, f)

		d.result.record("polling drain, "+after+", until marked or deleted", f.Settled, "rows/s")
		d.result.record("peak RSS, polling drain, "+after, mib(f.Peak), "MiB")
	}
	if err := d.pollLatencies(ctx); err != nil {
		return err
	}
	return d.pollIdle(ctx)
}

// drainByPolling drains the backlog in polling mode.
func (d *database) drainByPolling(ctx context.Context, after string) (drainResult, error) {
	ctx, cancel := context.WithTimeout(ctx, drainLimit)
	defer cancel()
	p, err := d.start(ctx, launch{url: d.url(), slot: d.slot("drain_" + after), after: after, mode: polling})
	if err != nil {
		return drainResult{}, err
	}
	defer p.Kill()
	defer d.deleteTopics(p.topic)
	s, err := d.follow(ctx, p, int64(d.rows))
	if err != nil {
		return drainResult{}, err
	}
	f := drainResult{
		What: "polling, " + after, Socket: d.socket, Rows: d.rows, Rate: s.rate(s.last), CPU: s.cpu(), Peak: s.peak,
		FromStart: s.last.at.Sub(p.started).Seconds(), First: s.first.at.Sub(p.started).Seconds(),
	}
	at, err := d.settled(ctx, fmt.Sprint(d.rows), after)
	if err != nil {
		return f, errors.Join(err, p.checkRunning())
	}
	s.last.at = at
	f.Settled = s.rate(s.last)
	if err := p.stop(); err != nil {
		return f, err
	}
	return f, d.verifyCount(ctx, p.topic, int64(d.rows))
}

// pollLatencies measures latency without the NOTIFY trigger and then with it.
func (d *database) pollLatencies(ctx context.Context) error {
	for _, notify := range []string{"off", "on"} {
		what := "polling"
		if notify == "on" {
			what += " + NOTIFY"
			options, err := defaultOptions()
			if err != nil {
				return err
			}
			options.Notify = true
			if _, err := migrations.Up(ctx, d.conn, options); err != nil {
				return err
			}
		}
		l, err := d.measure(ctx,
			launch{url: d.url(), slot: d.slot("notify_" + notify), after: "mark", mode: polling, env: []string{"POLLING_NOTIFY=" + notify}}, slowRate)
		if err != nil {
			return err
		}
		l.What = what
		d.recordLatency(l)

	}
	return nil
}

func (d *database) pollIdle(ctx context.Context) error {
	i, err := d.idleTrial(ctx, launch{slot: d.slot("idle"), after: "mark", mode: polling})
	if err != nil {
		return err
	}
	perInterval := float64(i.Statements) / i.Seconds * pollInterval.Seconds()
	d.logf("polling, idle: %.2f statements per interval, %.1f ms CPU per second, %.0f MiB", perInterval, i.CPU, mib(i.Peak))
	d.result.PollIdle = i
	d.result.record("SQL statements of an idle relay that polls, per interval", perInterval, "")
	d.result.record("CPU of an idle relay that polls", i.CPU, "ms/s")
	return nil
}
