package simulation

import (
	"bytes"
	"context"
	"encoding/binary"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"
)

const (
	lateHost    = "10.9.9.8" // stands for the proxy or network that delivers a late request
	lateTimeout = 5 * time.Second
)

// LateRequest breaks the connection of the next request of a kind, and delivers that request later.
type LateRequest struct {
	Key    kmsg.Key
	Before kmsg.Key // it overtakes the Nth later request of this kind
	N      int
	For    time.Duration // it arrives after this time at the latest
}

func (a LateRequest) String() string {
	return fmt.Sprintf("a connection breaks with the next %s request, which arrives just before %s number %d, within %v",
		a.Key.Name(), a.Before.Name(), a.N, a.For)
}

// heldRequest is the state of a LateRequest. It is guarded by world.mu.
type heldRequest struct {
	LateRequest
	frame  []byte // nil until a request is held
	broker string
}

func (a LateRequest) do(w *world) {
	late := &heldRequest{LateRequest: a}
	w.mu.Lock()
	w.late = append(w.late, late)
	w.mu.Unlock()

	w.later(a.For, func() { w.deliver(late) })
}

// deliver sends a held request on a new connection, and waits for the answer. It does so at most once.
func (w *world) deliver(late *heldRequest) {
	w.mu.Lock()
	waiting := slices.Contains(w.late, late)
	w.late = slices.DeleteFunc(w.late, func(other *heldRequest) bool { return other == late })
	w.mu.Unlock()
	if !waiting || late.frame == nil {
		return
	}

	ctx, cancel := context.WithTimeout(context.Background(), lateTimeout)
	defer cancel()
	conn, err := w.kafkaNet.From(lateHost)(ctx, "tcp", late.broker)
	if err != nil {
		return // another fault has taken the broker away
	}
	defer conn.Close()

	w.log.add(fmt.Appendf(nil, "t=%.3fs the late %s request arrives\n", time.Since(bubbleStart).Seconds(), late.Key.Name()))
	_ = conn.SetDeadline(time.Now().Add(lateTimeout))
	if _, err := conn.Write(late.frame); err == nil {
		_, _ = readFrame(conn)
	}
}

// intercept returns the late requests that overtake a frame, and whether the frame is held itself.
func (w *world) intercept(frame []byte, host, broker string) (due []*heldRequest, held bool) {
	key := kmsg.Key(binary.BigEndian.Uint16(frame[4:]))
	w.mu.Lock()
	defer w.mu.Unlock()

	for _, late := range w.late {
		switch {
		case late.frame == nil && late.Key == key && !held:
			late.frame = frame
			late.broker = broker
			held = true
		case late.frame != nil && late.Before == key:
			late.N--
			if late.N == 0 {
				due = append(due, late)
			}
		}
	}

	if held && key == kmsg.InitProducerID { // the relay resends the other requests, even while it stops
		w.brokenInits[host] = time.Now()
	}
	return due, held
}

// lateConn is a broker's end of a connection whose requests a LateRequest can hold or overtake.
type lateConn struct {
	net.Conn
	w      *world
	unread bytes.Reader
}

// withLateRequests wraps a broker's connection if the plan needs that.
func (w *world) withLateRequests(conn net.Conn) net.Conn {
	planned := slices.ContainsFunc(w.plan.Steps, func(s Step) bool {
		_, late := s.Do.(LateRequest)
		return late
	})
	if !planned || hostOf(conn.RemoteAddr().String()) == lateHost {
		return conn
	}
	return &lateConn{Conn: conn, w: w}
}

func (c *lateConn) Read(p []byte) (int, error) {
	if c.unread.Len() > 0 {
		return c.unread.Read(p)
	}

	frame, err := readFrame(c.Conn)
	if err != nil {
		return 0, err
	}

	due, held := c.w.intercept(frame, hostOf(c.RemoteAddr().String()), c.LocalAddr().String())
	for _, late := range due {
		c.w.deliver(late)
	}
	if held {
		c.Close()
		return 0, net.ErrClosed
	}

	c.unread.Reset(frame)
	return c.unread.Read(p)
}

// readFrame reads a Kafka request or response, including its size.
func readFrame(conn net.Conn) ([]byte, error) {
	size := make([]byte, 4)
	if _, err := io.ReadFull(conn, size); err != nil {
		return nil, err
	}

	frame := append(size, make([]byte, binary.BigEndian.Uint32(size))...)
	_, err := io.ReadFull(conn, frame[len(size):])
	return frame, err
}

// lateRequests gives half of the exactly-once plans the protocol of Kafka 3, and two thirds some late requests.
func lateRequests(p Plan) Plan {
	if !p.Setup.Exact {
		return p
	}

	g := &generator{Rand: rand.New(rand.NewPCG(p.Seed, 0x6c617465))}
	p.Setup.Kafka3 = g.one(2)
	if g.one(3) {
		return p
	}

	p.Setup.Brokers = max(p.Setup.Brokers, 2) // so that a transaction can be written in part
	for range 1 + g.IntN(3) {
		late := LateRequest{
			Key:    pick(g, []kmsg.Key{kmsg.EndTxn, kmsg.EndTxn, kmsg.EndTxn, kmsg.Produce, kmsg.AddPartitionsToTxn, kmsg.InitProducerID}),
			Before: pick(g, []kmsg.Key{kmsg.Produce, kmsg.Produce, kmsg.Produce, kmsg.AddPartitionsToTxn, kmsg.EndTxn}),
			N:      1 + g.IntN(3),
			For:    g.lasting(time.Second, 20*time.Second),
		}

		i := g.IntN(len(p.Steps))
		p.Steps = slices.Insert(p.Steps, i, Step{At: p.Steps[i].At, Do: late})
	}

	if !p.Setup.Kafka3 {
		i := g.IntN(len(p.Steps))
		p.Steps = slices.Insert(p.Steps, i, Step{At: p.Steps[i].At, Do: g.hintFault()})
	}
	return p
}

// hintFault delays or fails the request with which the sink adds a transaction's partitions in advance.
func (g *generator) hintFault() Action {
	lasting := g.lasting(time.Second, 20*time.Second)
	if g.one(2) {
		return LateRequest{Key: kmsg.AddPartitionsToTxn, Before: pick(g, []kmsg.Key{kmsg.Produce, kmsg.EndTxn}), N: 1 + g.IntN(4), For: lasting}
	}

	answers := []*kerr.Error{kerr.ConcurrentTransactions, kerr.NotCoordinator, kerr.UnknownTopicOrPartition, kerr.UnknownServerError}
	return RequestError{Key: kmsg.AddPartitionsToTxn, Err: pick(g, answers), Count: g.IntN(4), For: lasting}
}
