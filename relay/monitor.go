package relay

import (
	"context"
	"sync"

	"github.com/prometheus/client_golang/prometheus"

	"walrelay/internal/panics"
)

// Monitor samples the backlog and the slot on a separate connection until ctx is cancelled. Run does
// that itself if Options.Registry is set. Otherwise, call Monitor concurrently with Run, or Ready and
// Status do not know about rows that the relay has not read.
//
// It may be called at any time, for example to keep the metrics current after Run has failed. If
// calls overlap with each other or with Run, one of them samples at a time.
func (r *Relay) Monitor(ctx context.Context) {
	select {
	case r.sampling <- struct{}{}:
		defer func() { <-r.sampling }()
		panics.Run(panics.WithHandler(ctx, r.member.OnPanic), r.monitor.Run)
	case <-ctx.Done():
	}
}

// startMonitoring provides the metrics that the alert rules need, until stop is called. It outlasts
// ctx, so that they stay available during a graceful shutdown.
func (r *Relay) startMonitoring(ctx context.Context) (stop func()) {
	if r.monitorInto == nil || ctx.Err() != nil {
		return func() {}
	}

	info := prometheus.NewGaugeFunc(prometheus.GaugeOpts{
		Name: "walrelay_build_info", Help: "Always 1, with the version of the embedded relay as a label.",
		ConstLabels: prometheus.Labels{"version": versionOf("walrelay", dependencies())},
	}, func() float64 { return 1 })
	registered := r.monitorInto.Register(info) == nil // it fails if the program exports that metric itself
	ctx, cancel := context.WithCancel(context.WithoutCancel(ctx))
	var group sync.WaitGroup
	group.Go(func() { r.Monitor(ctx) })
	return func() {
		cancel()
		group.Wait()
		if registered {
			r.monitorInto.Unregister(info)
		}
	}
}
