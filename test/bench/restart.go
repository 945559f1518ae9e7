package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sync/errgroup"

	"walrelay/test/harness/delay"
)

const (
	restartedFleet = tenantRate // so that each tenant writes once a second during a rolling restart
	restartLimit   = 15 * time.Minute
	rolloutLimit   = 5 * time.Minute
)

// restartedTenants measures how long the tenants wait if the relay is restarted, alternating with --versus.
func (b *bench) restartedTenants(ctx context.Context) error {
	proxy, err := delay.Listen()
	if err != nil {
		return err
	}
	defer proxy.Close()

	binaries := []string{b.binary}
	if b.versus != "" {
		binaries = append(binaries, b.versus)
	}

	configure := func(f *fleet) error { return f.connectThrough(proxy) }
	measure := func(f *fleet, ctx context.Context) error {
		defer func() { f.relay.Kill() }()
		for range b.rounds {
			for _, binary := range binaries {
				if err := errors.Join(f.measureRestart(ctx, binary, proxy, 0), f.measureRollout(ctx, binary)); err != nil {
					return err
				}
			}
			slices.Reverse(binaries)
		}

		for _, binary := range binaries { // once, because this takes minutes and round trips determine the result
			if err := f.measureRestart(ctx, binary, proxy, postgresRoundTrip); err != nil {
				return err
			}
		}
		return nil
	}
	events := len(binaries) * (b.rounds + 1) * int(rolloutLimit.Seconds()) * restartedFleet
	return b.withFleet(ctx, &fleet{size: restartedFleet, configure: configure}, events, (*fleet).measureStartup, measure)
}

// measureRestart stops the relay, commits an event for each tenant, and measures from the start of the next process.
func (f *fleet) measureRestart(ctx context.Context, binary string, proxy *delay.Proxy, roundTrip time.Duration) error {
	if err := f.relay.stop(); err != nil {
		return err
	}

	events, err := f.commit(ctx, f.size, 0, f.size)
	if err != nil {
		return err
	}

	proxy.SetRoundTrip(roundTrip)
	defer proxy.SetRoundTrip(0)
	if err := f.launchRelay(ctx, binary); err != nil {
		return err
	}
	if err := f.relay.await(ctx, "every tenant", restartLimit, func() (bool, error) { return events.unseen() == 0, nil }); err != nil {
		return err
	}

	waits := make([]time.Duration, f.size)
	for i := range waits {
		waits[i] = time.Duration(events.seen[i].Load()) - f.relay.started.Sub(events.began)
	}
	f.recordWaits(fmt.Sprintf("restart with PostgreSQL %v away", roundTrip), binary, waits)
	return nil
}

// measureRollout starts a second replica, and stops the first once that is ready, as Kubernetes does. Every tenant
// writes once a second meanwhile, and its wait is the longest delay of its events.
func (f *fleet) measureRollout(ctx context.Context, binary string) error {
	old := f.relay
	defer old.Kill()
	if err := f.launchRelay(ctx, binary); err != nil {
		return err
	}

	replaced := make(chan struct{})
	group, groupCtx := errgroup.WithContext(ctx)
	group.Go(func() error {
		defer close(replaced)
		ready := func() (bool, error) {
			_, err := f.get(groupCtx, "/readyz/replica")
			return err == nil, nil
		}
		if err := f.relay.await(groupCtx, "the new replica", rolloutLimit, ready); err != nil {
			return err
		}
		return old.stop()
	})

	var seconds []*timings
	group.Go(func() error {
		var afterwards *timings // the first events that only the new replica can publish
		for afterwards == nil || afterwards.unseen() > 0 {
			if len(seconds)+1 >= int(rolloutLimit.Seconds()) {
				return fmt.Errorf("the rolling restart has not finished after %v", rolloutLimit)
			}

			alone := false
			select {
			case <-replaced:
				alone = true
			default:
			}

			events, err := f.commit(groupCtx, f.size, 0, f.size)
			if err != nil {
				return err
			}
			seconds = append(seconds, events)
			if alone && afterwards == nil {
				afterwards = events
			}
		}
		return nil
	})
	if err := group.Wait(); err != nil {
		return err
	}

	waits := make([]time.Duration, f.size)
	for _, events := range seconds {
		if err := f.awaitEvents(ctx, events); err != nil {
			return err
		}
		for i := range waits {
			waits[i] = max(waits[i], time.Duration(events.seen[i].Load()-events.sent[i].Load()))
		}
	}
	f.recordWaits("rolling restart", binary, waits)
	return nil
}

// recordWaits also records the load average, because the start of a table on loopback is bound by the CPU.
func (f *fleet) recordWaits(name, binary string, waits []time.Duration) {
	if binary != f.binary {
		name += " (--versus)"
	}

	slices.Sort(waits)
	f.record(name+": first tenant", waits[0].Seconds(), "s")
	f.record(name+": median tenant", waits[len(waits)/2].Seconds(), "s")
	f.record(name+": last tenant", waits[len(waits)-1].Seconds(), "s")
	text, _ := os.ReadFile("/proc/loadavg") // only Linux has it
	lastMinute, _, _ := strings.Cut(string(text), " ")
	if load, err := strconv.ParseFloat(lastMinute, 64); err == nil {
		f.record(name+": load average", load, "")
	}
}
