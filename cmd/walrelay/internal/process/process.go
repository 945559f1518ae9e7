// Package process adds to a relay of package runner what an embedding service does itself: the HTTP server and the
// memory limit.
package process

import (
	"context"

	"golang.org/x/sync/errgroup"

	"walrelay/config"
	"walrelay/runner"
	"walrelay/runner/http"
	"walrelay/runner/memory"
)

// Process is a relay with an HTTP server.
type Process struct {
	*runner.Relay
	http *http.Server // nil if HTTP_ADDR=off
}

// New creates the process for the result of config.LoadAll, and binds the HTTP port. It adjusts Go's memory limit to
// the relays.
func New(all []config.Pipeline, o runner.Options) (*Process, error) {
	limiter := memory.NewLimiter(all[0], o.Log)
	limiter.Resize(config.UsageOf(all))

	o.Internal.Pipelines = all
	o.Internal.Limiter = limiter
	return listen(all[0].Config.HTTP, o)
}

// NewSingle is like New for exactly one relay, with a fixed memory limit.
func NewSingle(cfg config.Config, o runner.Options) (*Process, error) {
	memory.SetLimit(cfg.Relay.MemoryLimit)

	o.Internal.Pipelines = []config.Pipeline{{Config: cfg}}
	o.Internal.Single = true
	return listen(cfg.HTTP, o)
}

func listen(cfg config.HTTP, o runner.Options) (*Process, error) {
	r, err := runner.New(o)
	if err != nil {
		return nil, err
	}

	p := &Process{Relay: r}
	if cfg.Addr == config.HTTPOff {
		return p, nil
	}

	p.http = http.New(cfg, r.Handler())
	return p, p.http.Listen()
}

// Address returns the HTTP listen address, or "off".
func (p *Process) Address() string {
	if p.http == nil {
		return config.HTTPOff
	}
	return p.http.Addr().String()
}

// Run runs the relay and the HTTP server. The server stops last, so metrics and readiness stay
// available during shutdown. If the server fails, the relay shuts down gracefully.
func (p *Process) Run(ctx context.Context) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()

	serving, endServing := context.WithCancel(context.WithoutCancel(ctx))
	var group errgroup.Group
	if p.http != nil {
		group.Go(func() error {
			defer cancel()
			return p.http.Run(serving)
		})
	}

	group.Go(func() error {
		defer endServing()
		return p.Relay.Run(ctx)
	})

	return group.Wait()
}
