// Package memnet is an in-memory network with listeners, buffered connections, deadlines and
// byte-exact fault injection.
//
// It starts no goroutines and blocks only on sync.Cond and timers, so it works in the virtual time
// of a testing/synctest bubble.
package memnet

import (
	"context"
	"fmt"
	"net"
	"net/netip"
	"sort"
	"sync"
	"time"
)

// defaultBuffer approximates the combined send and receive buffers of a TCP connection.
const defaultBuffer = 256 << 10

// Network is a set of listeners by address. The zero value is not usable; call New.
type Network struct {
	mu        sync.Mutex
	listeners map[string]*Listener
	links     map[*Link]struct{}
	nextPort  uint16
	buffer    int
	latency   time.Duration
	onDial    func(*Link) error
	failures  map[string]time.Time // by host; see LastFailure
}

// New returns a network without listeners.
func New() *Network {
	return &Network{
		listeners: make(map[string]*Listener),
		links:     make(map[*Link]struct{}),
		failures:  make(map[string]time.Time),
		nextPort:  20000,
		buffer:    defaultBuffer,
	}
}

// SetBuffer sets how many bytes fit into each direction of the connections dialled from now on.
func (n *Network) SetBuffer(bytes int) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.buffer = bytes
}

// SetLatency sets the one-way latency of future connections.
func (n *Network) SetLatency(d time.Duration) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.latency = d
}

// OnDial registers f to run for each new connection before either side sees it. f may inject a
// fault or return an error to fail the dial. It may be called concurrently.
func (n *Network) OnDial(f func(*Link) error) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.onDial = f
}

// Listen listens on an address such as 10.0.0.1:5432; port 0 takes a free one. It has the signature
// of net.Listen.
func (n *Network) Listen(_, address string) (net.Listener, error) {
	at, err := parseAddr(address)
	if err != nil {
		return nil, fmt.Errorf("listen on %s: %w", address, err)
	}

	n.mu.Lock()
	defer n.mu.Unlock()
	if at.Port() == 0 {
		n.nextPort++
		at = netip.AddrPortFrom(at.Addr(), n.nextPort)
	}
	if _, taken := n.listeners[at.String()]; taken {
		return nil, fmt.Errorf("listen on %s: address in use", at)
	}

	l := &Listener{network: n, addr: at}
	l.cond.L = &l.mu
	n.listeners[at.String()] = l
	return l, nil
}

// parseAddr accepts a host that is an IP address or empty.
func parseAddr(s string) (netip.AddrPort, error) {
	host, port, err := net.SplitHostPort(s)
	if err != nil {
		return netip.AddrPort{}, err
	}
	if host == "" || host == "localhost" {
		host = "127.0.0.1"
	}
	return netip.ParseAddrPort(net.JoinHostPort(host, port))
}

// DialContext connects from 127.0.0.1. As with TCP, it does not wait for the listener to accept.
func (n *Network) DialContext(ctx context.Context, network, address string) (net.Conn, error) {
	return n.dial(ctx, "127.0.0.1", address)
}

// From returns a dial function whose connections have the source IP address host. Giving each
// simulated process its own address lets a server distinguish them.
func (n *Network) From(host string) func(ctx context.Context, network, address string) (net.Conn, error) {
	return func(ctx context.Context, _, address string) (net.Conn, error) {
		conn, err := n.dial(ctx, host, address)
		if err != nil && ctx.Err() == nil {
			n.recordFailure(host)
		}
		return conn, err
	}
}

// LastFailure returns when a connection from the host was last refused, reset or cut, or zero.
func (n *Network) LastFailure(host string) time.Time {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.failures[host]
}

func (n *Network) recordFailure(host string) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.failures[host] = time.Now()
}

func (n *Network) dial(ctx context.Context, host, address string) (net.Conn, error) {
	if err := ctx.Err(); err != nil {
		return nil, err
	}

	to, err := parseAddr(address)
	if err != nil {
		return nil, fmt.Errorf("dial %s: %w", address, err)
	}
	from, err := netip.ParseAddr(host)
	if err != nil {
		return nil, fmt.Errorf("dial from %s: %w", host, err)
	}
	local := net.TCPAddrFromAddrPort(netip.AddrPortFrom(from, n.port()))
	remote := net.TCPAddrFromAddrPort(to)

	n.mu.Lock()
	l := n.listeners[to.String()]
	onDial := n.onDial
	link := &Link{network: n, host: host, From: local.String(), To: remote.String(),
		toServer: newPipe(n.buffer), toClient: newPipe(n.buffer), open: 2}
	link.toServer.latency = n.latency
	link.toClient.latency = n.latency
	n.mu.Unlock()

	refused := &net.OpError{Op: "dial", Net: "tcp", Addr: remote, Err: errRefused}
	if l == nil {
		return nil, refused
	}
	if onDial != nil {
		if err := onDial(link); err != nil {
			return nil, &net.OpError{Op: "dial", Net: "tcp", Addr: remote, Err: err}
		}
	}

	server := &Conn{link: link, in: link.toServer, out: link.toClient, local: remote, remote: local}
	n.mu.Lock()
	n.links[link] = struct{}{}
	n.mu.Unlock()
	if !l.offer(server) {
		n.mu.Lock()
		delete(n.links, link)
		n.mu.Unlock()
		return nil, refused
	}
	return &Conn{link: link, in: link.toClient, out: link.toServer, local: local, remote: remote}, nil
}

func (n *Network) port() uint16 {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.nextPort++
	return n.nextPort
}

// Links are the connections of which at least one end is open, in the order of their client's address.
func (n *Network) Links() []*Link {
	n.mu.Lock()
	defer n.mu.Unlock()
	links := make([]*Link, 0, len(n.links))
	for l := range n.links {
		links = append(links, l)
	}
	sort.Slice(links, func(i, j int) bool { return links[i].From < links[j].From })
	return links
}
