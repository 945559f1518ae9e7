package sink

import (
	"errors"
	"log/slog"
	"net"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
)

// After the only broker dies, the idle bootstrap connection still appears open.
func TestIdleConnectionDoesNotImplyReachable(t *testing.T) {
	r := newConnectivity(&Config{}, slog.New(slog.DiscardHandler))
	seed := kgo.BrokerMetadata{NodeID: -1 << 31, Host: "kafka", Port: 9092}
	node := kgo.BrokerMetadata{NodeID: 1, Host: "kafka-1", Port: 9092}
	conns := func() net.Conn { c, _ := net.Pipe(); return c }
	refused := errors.New("connection refused")
	producing := conns()
	r.OnBrokerConnect(seed, 0, conns(), nil)
	r.OnBrokerConnect(node, 0, conns(), nil)
	r.OnBrokerConnect(node, 0, producing, nil)
	r.OnBrokerRead(node, 0, 0, 0, 0, nil)
	r.OnBrokerDisconnect(node, producing)
	r.OnBrokerConnect(node, 0, nil, refused)
	if !r.connected() {
		t.Error("unreachable although it has just answered")
	}

	r.mu.lastResponse[node.NodeID] = time.Now().Add(-livenessWindow)
	r.OnBrokerConnect(node, 0, nil, refused)
	if r.connected() {
		t.Error("reachable because of connections that nobody reads from")
	}

	r.OnBrokerRead(node, 0, 0, 0, 0, nil)
	if !r.connected() {
		t.Error("unreachable although it answers: perhaps it takes no more connections")
	}

	other := kgo.BrokerMetadata{NodeID: 2, Host: "kafka-2", Port: 9092}
	r.OnBrokerConnect(other, 0, conns(), nil)
	r.mu.lastResponse[node.NodeID] = time.Now().Add(-livenessWindow)
	r.OnBrokerConnect(node, 0, nil, refused)
	if !r.connected() {
		t.Error("unreachable because of one node of two")
	}
}
