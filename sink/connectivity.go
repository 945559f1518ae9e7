package sink

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"walrelay/internal/rotation"
	"walrelay/sink/auth"
)

// connectivity tracks whether Kafka is reachable, and logs each change. It is fed by kgo hooks and
// by topic lookups.
//
// Kafka is unreachable if a request gets no response, or a connection attempt fails while no other
// connection is alive. An open connection is not necessarily alive: kgo reads from it only when it
// expects a response. The watchdog covers the failure of a single broker.
//
// An authentication failure stops the relay immediately if it has never authenticated. Otherwise it
// must last for rotation.GracePeriod, because credentials are not rotated on both sides at once.
type connectivity struct {
	cfg         *Config
	log         *slog.Logger
	fatal       chan error   // receives the error that stops Run
	lastProduce atomic.Int64 // time of the last produce request, in Unix nanoseconds

	mu struct {
		sync.Mutex
		open         map[net.Conn]int32  // node id by connection; negative for a bootstrap address
		lastResponse map[int32]time.Time // by node id
		dialed       map[string]bool     // addresses that have accepted a connection, or were logged as unreachable
		state        connectionState
		since        time.Time
		err          error // the last failure; nil unless state is unreachable

		accepted    bool      // some broker has accepted the relay since startup
		deniedSince time.Time // start of the current series of authentication failures, or zero
	}
}

type connectionState uint8

const (
	untried connectionState = iota
	reachable
	unreachable
)

func newConnectivity(cfg *Config, log *slog.Logger) *connectivity {
	c := &connectivity{cfg: cfg, log: log, fatal: make(chan error, 1)}
	c.mu.open = make(map[net.Conn]int32)
	c.mu.lastResponse = make(map[int32]time.Time)
	c.mu.dialed = make(map[string]bool)
	return c
}

// OnBrokerWrite is called by kgo after each request.
func (c *connectivity) OnBrokerWrite(_ kgo.BrokerMetadata, key int16, _ int, _, _ time.Duration, _ error) {
	if key == int16(kmsg.Produce) {
		c.lastProduce.Store(time.Now().UnixNano())
	}
}

func (c *connectivity) connected() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.mu.state == reachable
}

// ErrUntried is the cause that Reachable gives until the first request has succeeded or failed.
var ErrUntried = errors.New("no broker has responded yet")

// Reachable returns nil if Kafka is reachable, and otherwise the cause and a suggested fix. Closing idle connections
// does not change the result.
func (p *Producer) Reachable() error {
	c := p.connectivity
	c.mu.Lock()
	defer c.mu.Unlock()

	if c.mu.state == reachable {
		return nil
	}

	cause := cmp.Or(c.mu.err, ErrUntried)
	hint := cmp.Or(c.hintLocked(c.mu.err), "check KAFKA_BROKERS and that the brokers are running")
	return fmt.Errorf("kafka at %s cannot be reached: %w: %s", strings.Join(c.cfg.Brokers, ","), cause, hint)
}

// ReachableSince returns since when Kafka has been reachable, or zero if it is not.
func (p *Producer) ReachableSince() time.Time {
	c := p.connectivity
	c.mu.Lock()
	defer c.mu.Unlock()

	if c.mu.state != reachable {
		return time.Time{}
	}
	return c.mu.since
}

func (c *connectivity) hintLocked(err error) string {
	hint := c.cfg.auth().AuthHint(err)
	if hint == "" && !c.mu.accepted {
		hint = c.cfg.auth().ProtocolHint(err)
	}
	return hint
}

// OnBrokerConnect is called by kgo after each connection attempt, including authentication. Success
// does not prove reachability: a SASL listener disconnects an unauthenticated client only at its
// first request.
func (c *connectivity) OnBrokerConnect(meta kgo.BrokerMetadata, _ time.Duration, conn net.Conn, err error) {
	c.mu.Lock()
	defer c.mu.Unlock()

	address := net.JoinHostPort(meta.Host, fmt.Sprint(meta.Port))
	if err == nil {
		c.mu.open[conn] = meta.NodeID
		c.mu.dialed[address] = true
		return
	}

	if errors.Is(err, net.ErrClosed) {
		return // the address was left out, because others respond
	}

	// An address that has worked before, or that the user has configured, indicates an outage instead.
	onlyAdvertised := meta.NodeID >= 0 && !slices.Contains(c.cfg.Brokers, address)
	if onlyAdvertised && !c.mu.dialed[address] && isDialError(err) {
		c.mu.dialed[address] = true
		c.log.Warn("a kafka broker is unreachable at its advertised address", "broker", kgo.NodeName(meta.NodeID), "address", address,
			"error", err, "remedy", advertisedHint)
	}

	if !c.aliveLocked(meta.NodeID, time.Now()) {
		c.downLocked(err, address)
	}
}

const advertisedHint = "start the broker, or set its advertised.listeners to an address that the relay can reach"

// isDialError reports whether err is a failure to resolve an address or to connect to it.
func isDialError(err error) bool {
	op, ok := errors.AsType[*net.OpError](err)
	return ok && op.Op == "dial" && !errors.Is(err, context.Canceled)
}

// livenessWindow is how long a response counts as proof that its node is alive.
const livenessWindow = 5 * time.Second

// aliveLocked reports whether a usable connection remains after an attempt to connect to the node
// with id failed. A connection counts if its node responded recently, or if it leads to another
// broker: kgo will try that broker, and a failure is detected then.
func (c *connectivity) aliveLocked(failed int32, now time.Time) bool {
	for _, node := range c.mu.open {
		if node >= 0 && node != failed || now.Sub(c.mu.lastResponse[node]) < livenessWindow {
			return true
		}
	}
	return false
}

// OnBrokerRead is called by kgo after each attempt to read a response. Handshake responses are
// ignored, because a broker also sends them to clients that it rejects.
func (c *connectivity) OnBrokerRead(meta kgo.BrokerMetadata, key int16, _ int, _, _ time.Duration, err error) {
	if err != nil || key == int16(kmsg.ApiVersions) || key == int16(kmsg.SASLHandshake) || key == int16(kmsg.SASLAuthenticate) {
		return
	}

	c.mu.Lock()
	defer c.mu.Unlock()

	c.mu.lastResponse[meta.NodeID] = time.Now()
	c.upLocked()
}

// OnBrokerDisconnect is called by kgo when a connection closes, even one whose handshake failed.
func (c *connectivity) OnBrokerDisconnect(_ kgo.BrokerMetadata, conn net.Conn) {
	c.mu.Lock()
	defer c.mu.Unlock()
	delete(c.mu.open, conn)
}

// observe records the result of a request made by the producer itself.
func (c *connectivity) observe(err error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if err == nil {
		c.upLocked()
		return
	}
	c.downLocked(err, "")
}

func (c *connectivity) upLocked() {
	now := time.Now()
	switch c.mu.state {
	case reachable:
		return
	case untried:
		c.log.Info("kafka reachable")
	case unreachable:
		c.log.Info("kafka reachable again", "after", now.Sub(c.mu.since).Round(time.Millisecond))
	}

	c.mu.state = reachable
	c.mu.since = now
	c.mu.err = nil
	c.mu.accepted = true
	c.mu.deniedSince = time.Time{}
}

func (c *connectivity) downLocked(err error, broker string) {
	if errors.Is(err, context.Canceled) || errors.Is(err, kgo.ErrClientClosed) {
		return // the relay canceled the request or closed the client itself
	}

	now := time.Now()
	wasRefused := !c.mu.deniedSince.IsZero()
	if auth.IsFailure(err) {
		if !wasRefused {
			c.mu.deniedSince = now
		}
		if !c.mu.accepted || now.Sub(c.mu.deniedSince) >= rotation.GracePeriod {
			c.reportFatal(err, c.hintLocked(err))
		}
	} else {
		c.mu.deniedSince = time.Time{}
		if Classify(err) == Fatal {
			c.reportFatal(err, "check the ACLs of the relay's user")
		}
	}

	c.mu.err = err
	isRefused := !c.mu.deniedSince.IsZero()
	if c.mu.state == unreachable && isRefused == wasRefused {
		return
	}
	if c.mu.state != unreachable {
		c.mu.state = unreachable
		c.mu.since = now
	}

	attrs := []any{"error", err}
	if broker != "" {
		attrs = []any{"broker", broker, "error", err}
	}

	if hint := c.hintLocked(err); hint != "" {
		attrs = append(attrs, "remedy", hint)
	}

	if c.mu.accepted && !c.mu.deniedSince.IsZero() {
		attrs = append(attrs, "wait", rotation.GracePeriod)
	}
	c.log.Warn("kafka unreachable", attrs...)
}

// reportFatal makes Run return an error.
func (c *connectivity) reportFatal(err error, hint string) {
	offer(c.fatal, fmt.Errorf("kafka denied access: %w: %s", err, hint))
}
