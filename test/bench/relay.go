package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"time"

	"walrelay/internal/localdev/child"
)

// process is a running walrelay or peer.
type process struct {
	*child.Process
	started time.Time
	topic   string
	log     string
	end     func() error // graceful stop; if nil, send SIGTERM and expect exit code 0
}

// launch configures the process of one measurement.
type launch struct {
	url    string
	slot   string
	after  string   // keep, mark or delete
	mode   string   // empty: the default
	name   string   // log name of a further relay on the same slot and topic; empty for the first
	env    []string // overrides other settings
	binary string   // path of a walrelay binary; empty for the one under test
	self   []string // if set, run the bench binary with these arguments instead of walrelay
	other  starter  // if set, starts a program other than walrelay
}

// starter starts a program that publishes the rows to the topic of p, and fills in the rest of p.
type starter func(ctx context.Context, r launch, p *process) error

// service returns the topic prefix. Each run has its own topic, so end offsets count its records.
func (l launch) service() string { return strings.ReplaceAll(l.slot, "_", "-") }

// start creates the topic and starts the process.
func (b *bench) start(ctx context.Context, r launch) (*process, error) {
	p := &process{topic: r.service() + ".order.created", log: filepath.Join(b.folder.Path, cmp.Or(r.name, r.slot)+".log")}
	if r.name == "" {
		if err := b.topic(ctx, p.topic); err != nil {
			return nil, err
		}
	}
	if r.other != nil {
		p.started = time.Now()
		return p, r.other(ctx, r, p)
	}

	log, err := os.Create(p.log)
	if err != nil {
		return nil, fmt.Errorf("create a log: %w", err)
	}
	defer log.Close() // the child has its own copy

	cmd := exec.Command(cmp.Or(r.binary, b.binary), "run")
	if r.self != nil {
		cmd = exec.Command(b.self, r.self...)
	}

	cmd.Stdout = log
	cmd.Stderr = log
	cmd.Env = append(minimalEnv(os.Environ()),
		"DATABASE_URL="+r.url, "REPLICATION_SLOT="+r.slot, "REPLICATION_PUBLICATION="+publication,
		"ROUTER_SERVICE="+r.service(), "RELAY_AFTER_PUBLISH="+r.after, "HTTP_ADDR=127.0.0.1:0")

	cmd.Env = append(cmd.Env, b.kafkaEnv()...)
	if r.after == "keep" {
		r.mode = "wal" // keep requires WAL mode
	}
	if r.mode != "" {
		cmd.Env = append(cmd.Env, "RELAY_MODE="+r.mode, "RELAY_EXISTING_ROWS=publish") // the backlog predates the relay
	}

	cmd.Env = append(cmd.Env, r.env...)
	p.started = time.Now()
	p.Process, err = child.Start(cmd, nil, syscall.SIGKILL)
	if err != nil {
		return nil, err
	}
	return p, nil
}

// commandWith runs a walrelay command with DATABASE_URL and one other setting.
func (d *database) commandWith(ctx context.Context, setting string, args ...string) error {
	cmd := exec.CommandContext(ctx, d.binary, args...)
	cmd.Env = append(minimalEnv(os.Environ()), "DATABASE_URL="+d.adminURL(), setting)
	if out, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("walrelay %s: %w\n%s", strings.Join(args, " "), err, out)
	}
	return nil
}

// minimalEnv removes walrelay and Go runtime settings, so that the defaults are measured.
func minimalEnv(environ []string) []string {
	var retained []string
	for _, kv := range environ {
		name, _, _ := strings.Cut(kv, "=")
		if name == "PATH" || name == "HOME" || name == "TMPDIR" {
			retained = append(retained, kv)
		}
	}
	return retained
}

// stopLimit is the time between SIGTERM and SIGKILL.
const stopLimit = 30 * time.Second

// stop stops the process gracefully.
func (p *process) stop() error {
	if p.end != nil {
		return p.end()
	}
	if err := p.Stop(syscall.SIGTERM, stopLimit); err != nil {
		return err
	}
	return p.exitError()
}

// exitError returns the error of an exited process, with the end of its log.
func (p *process) exitError() error {
	if err := p.Err(); err != nil {
		return fmt.Errorf("process failed with %w:\n%s", err, p.tail())
	}
	return nil
}

func (p *process) tail() string {
	text, err := os.ReadFile(p.log)
	if err != nil {
		return err.Error()
	}
	return string(text[max(0, len(text)-4000):])
}

// sample is the progress of a drain at one time.
type sample struct {
	at   time.Time
	rows int64
	cpu  time.Duration
}

// span is a run from its first records to its last.
type span struct {
	relay       *process
	first, last sample
	peak        int64 // bytes
}

const (
	sampleInterval = 50 * time.Millisecond // between end offset requests
	fineInterval   = 5 * time.Millisecond  // before the first record and near the last
)

// follow waits until the topic of p has n records. The returned span starts at the first sample
// that saw a record.
func (b *bench) follow(ctx context.Context, p *process, n int64) (span, error) {
	s := span{relay: p}
	for {
		rows, err := b.recordCount(ctx, p.topic)
		if err != nil {
			return s, err
		}

		now := time.Now()
		cpu, err := child.CPU(p.Pid())
		if err != nil {
			return s, errors.Join(err, p.checkRunning())
		}

		current := sample{now, rows, cpu}
		if rows > 0 && s.first.rows == 0 {
			s.first = current
		}
		if rows >= n {
			s.last = current
			s.peak, err = child.Peak(p.Pid())
			return s, err
		}

		pause := sampleInterval
		if rate := s.rate(current); rows == 0 || rate > 0 && float64(n-rows) < rate*2*sampleInterval.Seconds() {
			pause = fineInterval
		}

		select {
		case <-p.Done():
			return s, p.checkRunning()
		case <-ctx.Done():
			return s, fmt.Errorf("%d of %d records are on topic %s: %w\n%s", rows, n, p.topic, ctx.Err(), p.tail())
		case <-time.After(pause):
		}
	}
}

func (p *process) checkRunning() error {
	if p.Running() {
		return nil
	}
	return errors.Join(errors.New("the process exited unexpectedly"), p.exitError())
}

// await repeats check until it returns true. It fails after limit, or if the process exits.
func (p *process) await(ctx context.Context, what string, limit time.Duration, check func() (bool, error)) error {
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	for {
		done, err := check()
		if done && err == nil {
			return nil
		}
		if err := errors.Join(err, p.checkRunning(), sleepUntil(ctx, time.Now().Add(sampleInterval))); err != nil {
			return fmt.Errorf("wait for %s: %w", what, err)
		}
	}
}

// rate returns rows per second between the first sample and to.
func (s span) rate(to sample) float64 {
	if s.first.rows == 0 || !to.at.After(s.first.at) {
		return 0
	}
	return float64(to.rows-s.first.rows) / to.at.Sub(s.first.at).Seconds()
}

// cpu returns CPU microseconds per row between the first and the last sample.
func (s span) cpu() float64 {
	if s.last.rows == s.first.rows {
		return 0
	}
	return float64((s.last.cpu - s.first.cpu).Nanoseconds()) / 1e3 / float64(s.last.rows-s.first.rows)
}

// verifyCount checks that the topic has exactly n records.
func (b *bench) verifyCount(ctx context.Context, topic string, n int64) error {
	rows, err := b.recordCount(ctx, topic)
	if err == nil && rows != n {
		err = fmt.Errorf("topic %s has %d records, want %d", topic, rows, n)
	}
	return err
}

// Values of RELAY_MODE and RELAY_DELIVERY.
const (
	polling     = "polling"
	exactlyOnce = "exactly-once"
)
