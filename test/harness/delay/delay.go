// Package delay simulates network distance for tests and benchmarks.
package delay

import (
	"context"
	"net"
	"sync"
	"sync/atomic"
	"time"
)

// Proxy is a TCP proxy that adds latency without limiting bandwidth. Unlike harness.Proxy, it keeps
// reading while earlier data is delayed, so pipelined requests share a round trip. The TCP handshake
// is not delayed.
type Proxy struct {
	listener  net.Listener
	target    atomic.Pointer[string]
	roundTrip atomic.Int64 // a time.Duration
	buffers   sync.Pool
	cancel    context.CancelFunc
	running   sync.WaitGroup
}

const (
	segmentBytes = 64 << 10
	maxSegments  = 4096 // in transit per connection and direction
)

// A segment is data in transit.
type segment struct {
	buffer [segmentBytes]byte
	size   int
	due    time.Time
}

// Listen starts a proxy on a free port of 127.0.0.1. Until To is called it refuses connections.
func Listen() (*Proxy, error) {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return nil, err
	}

	ctx, cancel := context.WithCancel(context.Background())
	p := &Proxy{listener: listener, cancel: cancel}
	p.buffers.New = func() any { return new(segment) }
	p.running.Go(func() {
		for {
			client, err := listener.Accept()
			if err != nil {
				return // the listener was closed
			}
			p.running.Go(func() { p.serve(ctx, client) })
		}
	})
	return p, nil
}

// Addr is the host:port that clients connect to.
func (p *Proxy) Addr() string { return p.listener.Addr().String() }

// To sets the target of new connections.
func (p *Proxy) To(target string) { p.target.Store(&target) }

// SetRoundTrip delays each direction by half of d. It also applies to open connections.
func (p *Proxy) SetRoundTrip(d time.Duration) { p.roundTrip.Store(int64(d)) }

// Close closes all connections and waits for the proxy's goroutines.
func (p *Proxy) Close() {
	p.listener.Close()
	p.cancel()
	p.running.Wait()
}

func (p *Proxy) serve(ctx context.Context, client net.Conn) {
	defer client.Close()
	target := p.target.Load()
	if target == nil {
		return
	}

	server, err := new(net.Dialer).DialContext(ctx, "tcp", *target)
	if err != nil {
		return
	}

	stop := context.AfterFunc(ctx, func() {
		client.Close()
		server.Close()
	})
	defer stop()

	var directions sync.WaitGroup
	directions.Go(func() { p.forward(server, client) })
	p.forward(client, server)
	directions.Wait()
}

// forward copies one direction, and closes to after the last segment.
func (p *Proxy) forward(to, from net.Conn) {
	defer to.Close()
	transit := make(chan *segment, maxSegments)
	p.running.Go(func() {
		defer close(transit)
		for {
			s := p.buffers.Get().(*segment)
			n, err := from.Read(s.buffer[:])
			if err != nil {
				return
			}
			s.size = n
			s.due = time.Now().Add(time.Duration(p.roundTrip.Load()) / 2)
			transit <- s
		}
	})

	for s := range transit {
		time.Sleep(time.Until(s.due))
		_, _ = to.Write(s.buffer[:s.size]) // after a failure, the opposite direction closes from
		p.buffers.Put(s)
	}
}
