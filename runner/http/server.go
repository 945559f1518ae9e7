// Package http serves the relay's read-only endpoints: metrics, health probes and the status page.
// Users may not rely on it.
package http

import (
	"cmp"
	"context"
	_ "embed"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	nethttp "net/http"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promhttp"
	"golang.org/x/sync/errgroup"

	"walrelay/config"
)

// Requests and responses are small, so the limits can be tight.
const (
	readTimeout     = 5 * time.Second
	writeTimeout    = 30 * time.Second // allows a scrape over a slow link
	idleTimeout     = 2 * time.Minute
	shutdownTimeout = 2 * time.Second
	maxScrapes      = 4 // concurrent requests for /metrics
	maxHeaderBytes  = 16 << 10
)

var (
	//go:embed status.html
	statusHTML string

	//go:embed status.js
	statusScript string

	// statusPage has its script inline, so that a reverse proxy needs no further route.
	statusPage = []byte(strings.Replace(statusHTML, "{script}", statusScript, 1))
)

// Options supply the endpoints' data. The functions are called concurrently, once per request, and
// must not block.
type Options struct {
	Metrics prometheus.Gatherer
	Ready   func() error // nil if ready, otherwise the reason
	Status  func() any   // what the status page shows; marshalled as JSON

	// ReplicaReady, if set, replaces Ready for /readyz/replica.
	ReplicaReady func() error

	// Overview, if set, replaces Status. Its arguments are the query parameters of the same names, or
	// zero values.
	Overview func(filter string, limit int) any

	// Select, if set, supplies the functions above instead. Its arguments are the query parameters of
	// the same names, which may be empty.
	Select func(pipeline, shard string) (selected Options, found bool)
}

// scoped calls handle with the options of the requested pipeline, or of the process.
func (o Options) scoped(handle func(nethttp.ResponseWriter, *nethttp.Request, Options)) nethttp.HandlerFunc {
	return func(w nethttp.ResponseWriter, r *nethttp.Request) {
		if o.Select == nil {
			handle(w, r, o)
		} else if selected, found := o.Select(r.URL.Query().Get("pipeline"), r.URL.Query().Get("shard")); found {
			handle(w, r, selected)
		} else {
			respond(w, nethttp.StatusNotFound, "no such pipeline")
		}
	}
}

// Server serves the endpoints on one listener. Call Listen, then Run.
type Server struct {
	addr     string
	listener net.Listener
	http     *nethttp.Server
}

// Handler serves the endpoints.
func Handler(o Options) nethttp.Handler {
	mux := nethttp.NewServeMux()
	mux.Handle("GET /metrics", promhttp.HandlerFor(untyped(o.Metrics), promhttp.HandlerOpts{MaxRequestsInFlight: maxScrapes}))
	mux.HandleFunc("GET /healthz", func(w nethttp.ResponseWriter, _ *nethttp.Request) {
		respond(w, nethttp.StatusOK, "ok")
	})

	ready := func(w nethttp.ResponseWriter, _ *nethttp.Request, o Options) {
		if err := o.Ready(); err != nil {
			respond(w, nethttp.StatusServiceUnavailable, err.Error())
			return
		}
		respond(w, nethttp.StatusOK, "ok")
	}

	mux.HandleFunc("GET /readyz", o.scoped(ready))
	mux.HandleFunc("GET /readyz/replica", o.scoped(func(w nethttp.ResponseWriter, r *nethttp.Request, o Options) {
		if o.ReplicaReady != nil {
			o.Ready = o.ReplicaReady
		}
		ready(w, r, o)
	}))

	mux.HandleFunc("GET /status", o.scoped(serveStatus))
	mux.HandleFunc("GET /status.json", o.scoped(serveStatus))
	mux.HandleFunc("GET /{$}", func(w nethttp.ResponseWriter, _ *nethttp.Request) {
		w.Header().Set("Content-Type", "text/html; charset=utf-8")
		w.Header().Set("Content-Security-Policy",
			"default-src 'none'; style-src 'unsafe-inline'; script-src 'unsafe-inline'; connect-src 'self'; frame-ancestors 'none'")
		w.Header().Set("X-Content-Type-Options", "nosniff")
		_, _ = w.Write(statusPage)
	})

	return mux
}

// New creates a server without binding its port.
func New(cfg config.HTTP, handler nethttp.Handler) *Server {
	return &Server{addr: cfg.Addr, http: &nethttp.Server{
		Handler: handler, ReadTimeout: readTimeout, WriteTimeout: writeTimeout, IdleTimeout: idleTimeout, MaxHeaderBytes: maxHeaderBytes,
		ConnState: new(connLimiter).track,
	}}
}

func serveStatus(w nethttp.ResponseWriter, r *nethttp.Request, o Options) {
	if o.Overview != nil {
		query := r.URL.Query()
		limit, err := strconv.Atoi(cmp.Or(query.Get("limit"), "0"))
		if err != nil || limit < 0 {
			respond(w, nethttp.StatusBadRequest, "limit must be a number of pipelines, or 0 for all")
			return
		}
		o.Status = func() any { return o.Overview(query.Get("filter"), limit) }
	}

	body, err := json.MarshalIndent(o.Status(), "", "  ")
	if err != nil {
		respond(w, nethttp.StatusInternalServerError, err.Error())
		return
	}

	w.Header().Set("Content-Type", "application/json")
	w.Header().Set("Cache-Control", "no-store")
	_, _ = w.Write(append(body, '\n'))
}

func respond(w nethttp.ResponseWriter, code int, text string) {
	w.Header().Set("Content-Type", "text/plain; charset=utf-8")
	w.Header().Set("Cache-Control", "no-store")
	w.WriteHeader(code)
	_, _ = fmt.Fprintln(w, text)
}

// Listen binds the address, so that a port conflict is detected before the relay starts.
func (s *Server) Listen() error {
	ln, err := net.Listen("tcp", s.addr)
	switch {
	case errors.Is(err, syscall.EADDRINUSE):
		return fmt.Errorf("HTTP_ADDR: another program listens on %s already: stop it, or set another address (off for none): %w", s.addr, err)
	case err != nil:
		return fmt.Errorf("HTTP_ADDR: listen on %s: %w", s.addr, err)
	}

	s.listener = ln
	return nil
}

// Addr returns the bound address. It is valid after Listen.
func (s *Server) Addr() net.Addr { return s.listener.Addr() }

// Run serves until ctx is cancelled, then gives active requests shutdownTimeout to finish. When it
// returns, the port is free and its goroutines have exited.
func (s *Server) Run(ctx context.Context) error {
	group, ctx := errgroup.WithContext(ctx)
	group.Go(func() error {
		if err := s.http.Serve(s.listener); !errors.Is(err, nethttp.ErrServerClosed) {
			return fmt.Errorf("serve HTTP: %w", err)
		}
		return nil
	})

	group.Go(func() error {
		<-ctx.Done()
		bound, cancel := context.WithTimeout(context.WithoutCancel(ctx), shutdownTimeout)
		defer cancel()
		if s.http.Shutdown(bound) != nil {
			return s.http.Close() // disconnect the remaining clients
		}
		return nil
	})

	return group.Wait()
}
