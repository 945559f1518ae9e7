package main

import (
	"context"
	"errors"
	"fmt"
	"slices"
)

// versusOn runs measure in a new database, unless --versus is unset.
func (b *bench) versusOn(ctx context.Context, name string, measure func(*database, context.Context) error) error {
	if b.versus == "" {
		b.logf("skipped: --versus is not set")
		return nil
	}
	d, err := b.database(ctx, name)
	if err != nil {
		return err
	}
	return errors.Join(measure(d, ctx), d.close())
}

func (b *bench) versusLatency(ctx context.Context) error {
	return b.versusOn(ctx, "versus_latency", (*database).versusLatency)
}

func (b *bench) versusDrain(ctx context.Context) error {
	return b.versusOn(ctx, "versus_drain", (*database).versusDrain)
}

// programs returns the two binaries, in an order that alternates between rounds.
func (d *database) programs(round int) []string {
	all := []string{d.binary, d.versus}
	if round%2 == 1 {
		slices.Reverse(all)
	}
	return all
}

func (d *database) programLabel(program string) string {
	if program == d.binary {
		return relayLabel
	}
	return "--versus"
}

func (d *database) versusLatency(ctx context.Context) error {
	for _, rate := range d.rates {
		found := map[string][]percentiles{}
		for round := -1; round < d.rounds; round++ { // round -1 warms up the broker
			for i, program := range d.programs(round + 1) {
				slot := fmt.Sprintf("latency_%d_%d_%d", rate, round+1, i)
				if err := d.slots(ctx, slot); err != nil {
					return err
				}
				l, err := d.measure(ctx, launch{url: d.url(), slot: d.slot(slot), after: "mark", binary: program}, rate)
				if err != nil {
					return fmt.Errorf("%s: %w", d.programLabel(program), err)
				}
				if round < 0 {
					continue
				}
				l.What = d.programLabel(program)
				d.recordLatency(l)
				found[program] = append(found[program], l.Relay)
			}
		}
		for _, f := range []struct {
			name string
			of   func(percentiles) float64
		}{{"p50", func(p percentiles) float64 { return p.P50 }}, {"p99", func(p percentiles) float64 { return p.P99 }}} {
			for round, own := range found[d.binary] {
				d.result.record(fmt.Sprintf("%s at %d commits/s ÷ --versus", f.name, rate), f.of(own)/f.of(found[d.versus][round]), "")
			}
		}
	}
	return nil
}

func (d *database) versusDrain(ctx context.Context) error {
	afters := []string{"keep", "mark"}
	var slots []string
	for _, after := range afters {
		for round := range d.rounds {
			slots = append(slots, fmt.Sprintf("%s_%d_0", after, round), fmt.Sprintf("%s_%d_1", after, round))
		}
	}
	if err := d.slots(ctx, slots...); err != nil {
		return err
	}
	if err := d.fill(ctx, d.rows, perTransaction, overrides{}); err != nil {
		return err
	}
	for _, after := range afters {
		found := map[string][]drainResult{}
		for round := range d.rounds {
			for i, program := range d.programs(round) {
				if after == "mark" {
					if err := execute(ctx, d.adminURL(), d.shape.resetSQL(), "VACUUM outbox", "CHECKPOINT"); err != nil {
						return err
					}
				}
				f, err := d.drainWithRelay(ctx, trial{slot: fmt.Sprintf("%s_%d_%d", after, round, i), after: after, binary: program}, d.rows)
				if err != nil {
					return fmt.Errorf("%s: %w", d.programLabel(program), err)
				}
				f.What = d.programLabel(program) + ", " + after
				d.logDrain(f)
				found[program] = append(found[program], f)
			}
		}
		for round, own := range found[d.binary] {
			other := found[d.versus][round]
			d.result.Versus = append(d.result.Versus, own, other)
			d.result.record("drain ÷ --versus, "+after, own.Rate/other.Rate, "")
		}
	}
	return nil
}
