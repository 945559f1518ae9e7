package harness

import (
	"net"
	"sync"
	"sync/atomic"
	"testing"
	"time"
)

// Proxy is a TCP proxy that injects faults: stalls, resets, refused connections, latency and
// bandwidth limits. If one side disconnects while the proxy is paused, the other sees a half-open
// connection. The proxy stops when the test ends.
type Proxy struct {
	listener net.Listener
	ended    sync.WaitGroup // one count per goroutine
	received atomic.Int64

	mu struct {
		sync.Mutex
		changed *sync.Cond
		target  string
		filter  StartupFilter // nil: forward the handshake unchanged
		paused  bool
		refuse  bool
		closed  bool
		delay   time.Duration
		rate    int                       // bytes per second, per connection and direction; 0: unlimited
		open    map[*net.TCPConn]struct{} // client-side and server-side connections
	}
}

const chunk = 32 << 10 // bytes that are read, delayed and written at a time

// NewProxy listens on a free port of 127.0.0.1. Until To is called it refuses connections.
func NewProxy(t testing.TB) *Proxy {
	t.Helper()
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}

	p := &Proxy{listener: listener}
	p.mu.changed = sync.NewCond(&p.mu)
	p.mu.open = map[*net.TCPConn]struct{}{}
	p.ended.Go(p.accept)
	t.Cleanup(func() {
		p.set(func() { p.mu.closed = true })
		listener.Close()
		p.Cut()
		p.ended.Wait()
	})
	return p
}

// Addr is the host:port that clients connect to.
func (p *Proxy) Addr() string { return p.listener.Addr().String() }

// To sets the target of new connections.
func (p *Proxy) To(target string) { p.set(func() { p.mu.target = target }) }

// Pause stops forwarding in both directions. Connections stay open and new ones are accepted.
func (p *Proxy) Pause() { p.set(func() { p.mu.paused = true }) }

// Resume undoes Pause and Refuse.
func (p *Proxy) Resume() { p.set(func() { p.mu.paused, p.mu.refuse = false, false }) }

// Refuse resets every new connection at once. Open ones stay: see Cut.
func (p *Proxy) Refuse() { p.set(func() { p.mu.refuse = true }) }

// Delay delays each chunk of up to 32 KiB by d, in both directions. Zero disables it.
func (p *Proxy) Delay(d time.Duration) { p.set(func() { p.mu.delay = d }) }

// Rate limits the bytes per second of each connection and direction. Zero disables it.
func (p *Proxy) Rate(bytes int) { p.set(func() { p.mu.rate = bytes }) }

// Cut resets both sides of every open connection.
func (p *Proxy) Cut() {
	p.mu.Lock()
	defer p.mu.Unlock()
	for conn := range p.mu.open {
		reset(conn)
	}
	clear(p.mu.open)
	p.mu.changed.Broadcast()
}

// Connections returns the number of open client connections.
func (p *Proxy) Connections() int {
	p.mu.Lock()
	defer p.mu.Unlock()
	return len(p.mu.open) / 2
}

// Received returns the number of bytes that servers have sent.
func (p *Proxy) Received() int64 { return p.received.Load() }

func (p *Proxy) set(change func()) {
	p.mu.Lock()
	defer p.mu.Unlock()
	change()
	p.mu.changed.Broadcast()
}

// reset closes with RST in place of FIN, and drops what is still queued.
func reset(conn *net.TCPConn) {
	conn.SetLinger(0)
	conn.Close()
}

func (p *Proxy) accept() {
	for {
		conn, err := p.listener.Accept()
		if err != nil {
			return // the listener was closed
		}
		p.ended.Go(func() { p.connect(conn.(*net.TCPConn)) })
	}
}

func (p *Proxy) connect(client *net.TCPConn) {
	p.mu.Lock()
	refuse := p.mu.refuse || p.mu.closed || p.mu.target == ""
	target := p.mu.target
	filter := p.mu.filter
	p.mu.Unlock()
	if refuse {
		reset(client)
		return
	}

	conn, err := net.DialTimeout("tcp", target, 5*time.Second)
	if err != nil {
		reset(client)
		return
	}

	server := conn.(*net.TCPConn)
	p.mu.Lock()
	if p.mu.closed {
		p.mu.Unlock()
		reset(client)
		reset(server)
		return
	}

	p.mu.open[client] = struct{}{}
	p.mu.open[server] = struct{}{}
	p.mu.Unlock()
	if filter != nil && !forwardStartup(client, server, filter) {
		p.closePair(client, server)
		return
	}
	p.ended.Go(func() { p.forward(client, server, new(atomic.Int64)) })
	p.forward(server, client, &p.received)
}

// forward copies one direction, then closes both connections. None of the tested protocols uses
// half-close.
func (p *Proxy) forward(from, to *net.TCPConn, bytes *atomic.Int64) {
	buf := make([]byte, chunk)
	for {
		n, err := from.Read(buf)
		bytes.Add(int64(n))
		if !p.throttle(from, n) {
			break
		}
		if n > 0 {
			if _, werr := to.Write(buf[:n]); werr != nil {
				break
			}
		}
		if err != nil {
			break
		}
	}
	p.closePair(from, to)
}

func (p *Proxy) closePair(from, to *net.TCPConn) {
	p.mu.Lock()
	delete(p.mu.open, from)
	delete(p.mu.open, to)
	p.mu.Unlock()
	from.Close()
	to.Close()
}

// throttle applies Pause, Delay and Rate to n bytes. It returns false if the connection was cut.
func (p *Proxy) throttle(conn *net.TCPConn, n int) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	delay := p.mu.delay
	if p.mu.rate > 0 {
		delay += time.Second * time.Duration(n) / time.Duration(p.mu.rate)
	}
	if delay > 0 {
		p.mu.Unlock()
		time.Sleep(delay)
		p.mu.Lock()
	}

	for {
		if _, open := p.mu.open[conn]; !open {
			return false
		}
		if !p.mu.paused {
			return true
		}
		p.mu.changed.Wait()
	}
}
