package main

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"strings"
	"time"

	"walrelay/internal/localdev/child"
)

const (
	perTransaction = 100

	noopReaderName = "no-op reader"
	receiver       = "pg_recvlogical"

	// drainLimit is the timeout of one drain, with room for a slow machine.
	drainLimit = 10 * time.Minute
)

// drainResult holds the measurements of one drain, the publication of a whole backlog.
type drainResult struct {
	What      string  `json:"what"`
	Socket    string  `json:"socket"`
	Rows      int     `json:"rows"`
	Rate      float64 `json:"rows_per_second"`            // from the first record to the last
	Ratio     float64 `json:"of_null_reader,omitempty"`   // relative to the adjacent baseline runs
	CPU       float64 `json:"cpu_us_per_row"`             // of the reading process
	Peak      int64   `json:"peak_rss_bytes,omitempty"`   // of the reading process
	FromStart float64 `json:"seconds_from_start"`         // from the start of the process to the last record
	First     float64 `json:"seconds_to_first,omitempty"` // from the start of the process to the first record
	Settled   float64 `json:"settled_per_second,omitempty"`
}

// drain measures catch-up on one backlog. Relays alternate with no-op readers, which stream the
// rows and discard them, each from its own slot. Machine speed drifts, so each relay is compared
// with the no-op readers just before and after it.
func (b *bench) drain(ctx context.Context) error {
	d, err := b.database(ctx, "drain")
	if err != nil {
		return err
	}

	all, err := d.drains(ctx)
	if err := errors.Join(err, d.close()); err != nil {
		return err
	}

	b.result.Drains = append(b.result.Drains, all...)
	var peak int64
	for _, f := range all {
		if isRelay(f) {
			peak = max(peak, f.Peak)
		}
	}
	b.result.record("peak RSS, backlog", mib(peak), "MiB")
	return nil
}

// trial describes one pass of a relay or no-op reader over the backlog.
type trial struct {
	slot, after string // after is RELAY_AFTER_PUBLISH, withProducer, or empty for the no-op reader
	env         []string
	self        []string // see launch
	binary      string   // path of a walrelay binary; empty for the one under test
}

// plan orders the trials. Mark and delete change the rows, so they run once, at the end.
func plan(rounds int) []trial {
	var trials []trial
	runNoop := func() { trials = append(trials, trial{slot: fmt.Sprintf("null_%d", len(trials))}) }
	runNoop()

	for i := range rounds {
		trials = append(trials, trial{slot: fmt.Sprintf("keep_%d", i), after: "keep"})
		runNoop()
		trials = append(trials, trial{slot: fmt.Sprintf("beside_%d", i), after: withProducer})
		runNoop()
	}

	trials = append(trials, trial{slot: "mark", after: "mark"})
	runNoop()
	trials = append(trials, trial{slot: "delete", after: "delete"})
	runNoop()
	return trials
}

func (d *database) drains(ctx context.Context) ([]drainResult, error) {
	trials := plan(d.rounds)
	warm := trial{slot: "warm", after: "keep"}
	slots := []string{"receive", warm.slot}
	for _, t := range trials {
		slots = append(slots, t.slot)
	}
	if err := d.slots(ctx, slots...); err != nil {
		return nil, err
	}
	if err := d.fill(ctx, d.rows, perTransaction, overrides{}); err != nil {
		return nil, err
	}

	end, err := d.position(ctx)
	if err != nil {
		return nil, err
	}

	d.logf("%-4s warm-up drain for the broker's JIT compiler", d.socket)
	if _, err := d.drainWithRelay(ctx, warm, d.rows); err != nil {
		return nil, err
	}

	received, err := d.receive(ctx, "receive", end, d.rows)
	switch {
	case errors.Is(err, errNoReceiver):
		d.logf("skipped: %v", err)
	case err != nil:
		return nil, err
	default:
		d.logDrain(received)
	}

	var all []drainResult
	for _, t := range trials {
		var f drainResult
		switch t.after {
		case "":
			f, err = d.runNoop(ctx, t.slot, d.rows)
		case withProducer: // at the rate of the preceding relay
			f, err = d.noopWithProducer(ctx, t.slot, all[len(all)-2].Rate, d.rows)
		default:
			f, err = d.drainWithRelay(ctx, t, d.rows)
		}
		if err != nil {
			return nil, err
		}
		d.logDrain(f)
		all = append(all, f)
	}

	compare(all)
	if received.Rows > 0 {
		all = append(all, received)
	}
	return all, nil
}

// drainWithRelay drains the backlog with walrelay.
func (d *database) drainWithRelay(ctx context.Context, t trial, rows int) (drainResult, error) {
	ctx, cancel := context.WithTimeout(ctx, drainLimit)
	defer cancel()
	r := launch{url: d.url(), slot: d.slot(t.slot), after: t.after, binary: t.binary, self: t.self, env: t.env}
	if d.profile != "" && t.self == nil {
		r.self = []string{profileCommand, filepath.Join(d.profile, d.slot(t.slot)+".pprof")}
	}

	p, err := d.start(ctx, r)
	if err != nil {
		return drainResult{}, err
	}
	defer p.Kill()
	defer d.deleteTopics(p.topic)

	s, err := d.follow(ctx, p, int64(rows))
	if err != nil {
		return drainResult{}, err
	}

	f := drainResult{
		What: "walrelay, " + t.after, Socket: d.socket, Rows: rows, Rate: s.rate(s.last), CPU: s.cpu(), Peak: s.peak,
		FromStart: s.last.at.Sub(p.started).Seconds(), First: s.first.at.Sub(p.started).Seconds(),
	}
	if t.after != "keep" {
		if err := d.finish(ctx, p, s, t.after, &f); err != nil {
			return f, err
		}
	}
	if err := p.stop(); err != nil {
		return f, err
	}
	return f, d.verifyCount(ctx, p.topic, int64(rows))
}

// finish waits until the last row is marked or deleted and adds that rate, CPU time and RSS to f.
func (d *database) finish(ctx context.Context, p *process, s span, after string, f *drainResult) error {
	id, err := d.lastRow(ctx)
	if err != nil {
		return err
	}

	at, err := d.settled(ctx, id, after)
	if err != nil {
		return errors.Join(err, p.checkRunning())
	}

	cpu, err := child.CPU(p.Pid())
	if err != nil {
		return err
	}
	s.last.at = at
	s.last.cpu = cpu
	f.Settled = s.rate(s.last)
	f.CPU = s.cpu()
	f.Peak, err = child.Peak(p.Pid())
	return err
}

func isRelay(f drainResult) bool {
	return f.What != noopReaderName && f.What != receiver && f.What != withProducer
}

// compare sets each result's ratio to the adjacent no-op readers.
func compare(all []drainResult) {
	compareBy(all, noopReaderName, func(f drainResult) float64 { return f.Rate })
}

// compareBy sets each result's ratio to the mean of its two neighbors, which must be named base.
func compareBy(all []drainResult, base string, rate func(drainResult) float64) {
	for i := range all {
		if all[i].What != base {
			all[i].Ratio = rate(all[i]) / ((rate(all[i-1]) + rate(all[i+1])) / 2)
		}
	}
}

func (b *bench) logDrain(f drainResult) {
	var rates []string
	if f.Rate > 0 { // 0 if only the rate of marking was measured
		rates = append(rates, fmt.Sprintf("%7.0f rows/s", f.Rate))
	}
	if f.Settled > 0 {
		rates = append(rates, fmt.Sprintf("marked or deleted %.0f rows/s", f.Settled))
	}
	b.logf("%-4s  %-27s %5.2f µs CPU/row  %4.0f MiB  %s", f.Socket, f.What, f.CPU, mib(f.Peak), strings.Join(rates, ", "))
}

func mib(n int64) float64 { return float64(n) / (1 << 20) }
