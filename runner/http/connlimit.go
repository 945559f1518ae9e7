package http

import (
	"net"
	nethttp "net/http"
	"slices"
	"sync"
)

// maxConnections is far more than probes, scrapes and people need. A connection costs about 10 KiB.
const maxConnections = 100

// connLimiter caps open connections by closing the least recently active one. New connections are
// always accepted, so idle or slow clients cannot lock out a health probe.
type connLimiter struct {
	mu struct {
		sync.Mutex
		open []net.Conn // least recently active first
	}
}

// track is the http.Server.ConnState callback.
func (c *connLimiter) track(conn net.Conn, state nethttp.ConnState) {
	c.mu.Lock()
	defer c.mu.Unlock()

	at := slices.Index(c.mu.open, conn)
	if at >= 0 {
		c.mu.open = slices.Delete(c.mu.open, at, at+1)
	}

	switch {
	case state == nethttp.StateClosed, state == nethttp.StateHijacked:
		return
	case at < 0 && state != nethttp.StateNew:
		return // a late event of an evicted connection
	}

	c.mu.open = append(c.mu.open, conn)
	if len(c.mu.open) > maxConnections {
		_ = c.mu.open[0].Close() // the connection's goroutine exits at its next read
		c.mu.open = slices.Delete(c.mu.open, 0, 1)
	}
}
