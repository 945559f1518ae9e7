package main

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"time"

	"walrelay/internal/app/localdev/child"
)

// idle holds the resource use of a relay with nothing to publish.
type idle struct {
	Seconds    float64 `json:"seconds"`
	Statements int     `json:"statements"`
	CPU        float64 `json:"cpu_ms_per_second"` // CPU time of the relay process
	Peak       int64   `json:"peak_rss_bytes"`
}

const (
	idleRole      = "bench_idle"
	startupChecks = 10 * time.Second
)

// idle counts an idle relay's SQL statements in the server log.
func (b *bench) idle(ctx context.Context) error {
	d, err := b.database(ctx, "idle")
	if err != nil {
		return err
	}
	if err := d.slots(ctx, "idle"); err != nil {
		return errors.Join(err, d.close())
	}
	i, err := d.idleTrial(ctx, launch{slot: d.slot("idle"), after: "mark"})
	if err := errors.Join(err, d.close(), execute(ctx, b.pg.SocketURL("postgres"), "DROP ROLE IF EXISTS "+idleRole)); err != nil {
		return err
	}
	b.logf("%d statements in %.0f s, %.1f ms CPU per second, %.0f MiB", i.Statements, i.Seconds, i.CPU, mib(i.Peak))
	b.result.Idle = i
	b.result.record("SQL statements of an idle relay per 5 s", 5*float64(i.Statements)/i.Seconds, "")
	b.result.record("CPU of an idle relay", i.CPU, "ms/s")
	return nil
}

func (d *database) idleTrial(ctx context.Context, r launch) (i idle, err error) {
	options, err := defaultOptions()
	if err != nil {
		return i, err
	}
	if err := d.createRole(ctx, idleRole, options); err != nil {
		return i, err
	}
	if _, err := d.conn.Exec(ctx, "ALTER ROLE "+idleRole+" SET log_statement = 'all'"); err != nil {
		return i, fmt.Errorf("log the relay's statements: %w", err)
	}
	r.url = d.urlOf(idleRole)
	p, err := d.start(ctx, r)
	if err != nil {
		return i, err
	}
	defer p.Kill()
	if err := d.awaitRelay(ctx, r, p); err != nil {
		return i, err
	}
	// Exclude the checks that the relay runs shortly after startup.
	if err := sleepUntil(ctx, time.Now().Add(d.warmUp+startupChecks)); err != nil {
		return i, err
	}
	before, err := d.statements()
	if err != nil {
		return i, err
	}
	cpu, _ := child.CPU(p.Pid())
	began := time.Now()
	if err := sleepUntil(ctx, began.Add(2*d.duration)); err != nil {
		return i, err
	}
	after, err := d.statements()
	if err != nil {
		return i, err
	}
	used, _ := child.CPU(p.Pid())
	i.Seconds, i.Statements = time.Since(began).Seconds(), after-before
	i.CPU = float64((used - cpu).Microseconds()) / 1000 / i.Seconds
	i.Peak, err = child.Peak(p.Pid())
	if err != nil {
		return i, errors.Join(err, p.checkRunning())
	}
	if after == 0 {
		return i, fmt.Errorf("the server's log %s has no statement of role %s: they cannot be counted", d.pg.LogPath(), idleRole)
	}
	return i, p.stop()
}

// statements is the number of statements of the relay's role in the log so far: simple queries are
// logged as statement, prepared ones as execute.
func (d *database) statements() (int, error) {
	log, err := os.ReadFile(d.pg.LogPath())
	if err != nil {
		return 0, fmt.Errorf("read the server's log: %w", err)
	}
	n := 0
	for line := range bytes.Lines(log) {
		if bytes.Contains(line, []byte(idleRole+"@")) && (bytes.Contains(line, []byte("LOG:  statement: ")) || bytes.Contains(line, []byte("LOG:  execute "))) {
			n++
		}
	}
	return n, nil
}
