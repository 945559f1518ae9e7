package http

import (
	"bufio"
	"errors"
	"io"
	"net"
	nethttp "net/http"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"
)

func dial(t *testing.T, addr string) net.Conn {
	t.Helper()
	conn, err := net.Dial("tcp", addr)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = conn.Close() })
	return conn
}

// stillOpen counts the connections that the server has not closed.
func stillOpen(all []net.Conn) (n int) {
	for _, conn := range all {
		_ = conn.SetReadDeadline(time.Now().Add(time.Millisecond))
		if _, err := io.Copy(io.Discard, conn); errors.Is(err, os.ErrDeadlineExceeded) {
			n++
		}
	}
	return n
}

func TestProbeSucceedsAtConnectionLimit(t *testing.T) {
	addr := start(t, Options{Metrics: prometheus.NewRegistry(), Ready: func() error { return nil }})
	for name, hello := range map[string]string{
		"silent":  "",
		"idle":    "GET /healthz HTTP/1.1\r\nHost: a\r\n\r\n",
		"slow":    "GET /heal",
		"garbage": "\x16\x03\x01 no HTTP\r\n\r\n",
	} {
		t.Run(name, func(t *testing.T) {
			conns := make([]net.Conn, 1000)
			for i := range conns {
				conns[i] = dial(t, addr)
				if _, err := io.WriteString(conns[i], hello); err != nil {
					t.Logf("%d: %v", i, err) // already closed by the server
				}
			}

			began := time.Now()
			if code, body, _ := get(t, "GET", "http://"+addr+"/readyz"); code != 200 || body != "ok\n" {
				t.Errorf("%d %q", code, body)
			}
			if took := time.Since(began); took >= readTimeout { // the probe must not wait for a timeout
				t.Errorf("it took %v", took)
			}

			// The probe may have reused a connection, so some of the others may not be accepted
			// yet.
			open := stillOpen(conns)
			for limit := time.Now().Add(10 * time.Second); open > maxConnections && time.Now().Before(limit); open = stillOpen(conns) {
			}
			if open > maxConnections {
				t.Errorf("%d connections are open", open)
			}
		})
	}
}

func TestBadRequestsAreRefused(t *testing.T) {
	addr := start(t, Options{Metrics: prometheus.NewRegistry(), Ready: func() error { return nil }, Status: func() any { return 1 }})
	for _, c := range []struct {
		name, request string
		code          int
	}{
		{"huge header", "GET / HTTP/1.1\r\nHost: a\r\nX: " + strings.Repeat("x", 64<<10) + "\r\n\r\n", 431},
		{"many headers", "GET / HTTP/1.1\r\nHost: a\r\n" + strings.Repeat("X: x\r\n", 20_000) + "\r\n", 431},
		{"post", "POST /status.json HTTP/1.1\r\nHost: a\r\nContent-Length: 0\r\n\r\n", 405},
		{"delete", "DELETE / HTTP/1.1\r\nHost: a\r\n\r\n", 405},
		{"unknown method", "BREW /metrics HTTP/1.1\r\nHost: a\r\n\r\n", 405},
		{"path traversal", "GET /../../etc/passwd HTTP/1.1\r\nHost: a\r\n\r\n", 404},
		{"no host", "GET / HTTP/1.1\r\n\r\n", 400},
	} {
		conn := dial(t, addr)
		go func() { _, _ = io.WriteString(conn, c.request) }() // the response may arrive mid-request
		_ = conn.SetReadDeadline(time.Now().Add(10 * time.Second))
		res, err := nethttp.ReadResponse(bufio.NewReader(conn), nil)
		if err != nil {
			t.Errorf("%s: %v", c.name, err)
			continue
		}

		_ = res.Body.Close()
		if res.StatusCode != c.code && (c.code != 404 || res.StatusCode/100 != 3) { // ServeMux redirects a path with ".."
			t.Errorf("%s: %d, want %d", c.name, res.StatusCode, c.code)
		}
	}
}

// A late state change of an evicted connection must not displace a new one.
func TestOldestConnectionIsEvicted(t *testing.T) {
	var c connLimiter
	var slow []net.Conn
	for range maxConnections {
		conn, _ := net.Pipe()
		c.track(conn, nethttp.StateNew)
		c.track(conn, nethttp.StateActive)
		slow = append(slow, conn)
	}

	probe, _ := net.Pipe()
	c.track(probe, nethttp.StateNew)
	c.track(slow[0], nethttp.StateActive)
	if n := len(c.mu.open); n != maxConnections || c.mu.open[n-1] != probe || c.mu.open[0] != slow[1] {
		t.Errorf("%d are open, and the probe is not the newest of them", n)
	}
}
