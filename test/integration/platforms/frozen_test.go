package platforms

import (
	"context"
	"net"
	"os"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"walrelay/relay"
	"walrelay/test/integration/fixture"
)

// A proxy can accept data and never respond, which no TCP timeout detects. The relay must detect
// this on both of its connections.
func TestBlackholedConnections(t *testing.T) {
	t.Parallel()
	for name, which := range map[string]int{"the one that settles": 0, "the one that streams": 1} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			f := fixture.New(t)
			network := &network{}
			t.Cleanup(network.close) // unblocks pgx's background close

			r := f.Relay(t, func(o *relay.Options) { o.Dial = network.dial })
			r.Ready(t)
			w := f.Writer(t)
			write(t, w, 1)
			f.Events(t, 1)
			f.Settled(t)

			network.freeze(which)
			write(t, w, 1)
			f.Events(t, 2)
			f.Settled(t)
			r.Stop(t)
			f.Verify(t, w.Committed())
		})
	}
}

// network lists connections in the order opened. The SQL connection comes first.
type network struct {
	mu    sync.Mutex
	conns []*conn
}

func (n *network) dial(ctx context.Context, network, addr string) (net.Conn, error) {
	opened, err := (&net.Dialer{}).DialContext(ctx, network, addr)
	if err != nil {
		return nil, err
	}
	c := &conn{Conn: opened}
	n.mu.Lock()
	defer n.mu.Unlock()
	n.conns = append(n.conns, c)
	return c, nil
}

func (n *network) freeze(which int) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.conns[which].frozen.Store(true)
}

func (n *network) close() {
	n.mu.Lock()
	defer n.mu.Unlock()
	for _, c := range n.conns {
		c.Close()
	}
}

// conn can be frozen, after which it discards writes and blocks reads, even at EOF.
type conn struct {
	net.Conn
	frozen   atomic.Bool
	closed   atomic.Bool
	deadline atomic.Pointer[time.Time] // of reads
}

func (c *conn) Write(b []byte) (int, error) {
	if c.frozen.Load() {
		return len(b), nil
	}
	return c.Conn.Write(b)
}

func (c *conn) Read(b []byte) (int, error) {
	if !c.frozen.Load() {
		n, err := c.Conn.Read(b)
		if !c.frozen.Load() {
			return n, err
		}
	}

	for !c.closed.Load() {
		if d := c.deadline.Load(); d != nil && !d.IsZero() && time.Now().After(*d) {
			return 0, os.ErrDeadlineExceeded
		}
		time.Sleep(time.Millisecond)
	}
	return 0, net.ErrClosed
}

func (c *conn) SetReadDeadline(d time.Time) error {
	c.deadline.Store(&d)
	return c.Conn.SetReadDeadline(d)
}

func (c *conn) SetDeadline(d time.Time) error {
	c.deadline.Store(&d)
	return c.Conn.SetDeadline(d)
}

func (c *conn) Close() error {
	c.closed.Store(true)
	return c.Conn.Close()
}
