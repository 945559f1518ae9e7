package sink

import (
	"context"
	"errors"
	"log/slog"
	"net"
	"strings"
	"syscall"
	"testing"
	"testing/synctest"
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

func TestUnreachableAdvertisedAddressIsNamed(t *testing.T) {
	for _, topic := range []string{"existing", "new"} {
		synctest.Test(t, func(t *testing.T) {
			k, _ := startVirtualFake(t)
			k.create(t, "existing", 1, nil)
			advertised := k.brokers[0]
			dial := k.client.OptValue(kgo.Dialer).(dialFunc)
			dialer := kgo.Dialer(func(ctx context.Context, network, address string) (net.Conn, error) {
				if address == advertised {
					return nil, &net.OpError{Op: "dial", Net: network, Err: syscall.ECONNREFUSED}
				}
				return dial(ctx, network, advertised)
			})

			p := start(t, k, func(c *Config) { c.Brokers = []string{"bootstrap.invalid:9092"} }, dialer)
			p.mustQueue(0, topic, "k", "v")
			time.Sleep(time.Minute)

			log := p.log.String()
			if p.log.count("a kafka broker is unreachable at its advertised address") != 1 || !strings.Contains(log, "address="+advertised) {
				t.Errorf("%s topic: want one warning with the advertised address", topic)
			}
			if strings.Contains(log, "controllers") {
				t.Errorf("%s topic: the log blames the controllers", topic)
			}
		})
	}
}

func TestOutageIsNotBlamedOnTheAdvertisedAddress(t *testing.T) {
	log := &logBuffer{}
	c := newConnectivity(&Config{Brokers: []string{"kafka:9092"}}, slog.New(slog.NewTextHandler(log, nil)))
	refused := &net.OpError{Op: "dial", Err: syscall.ECONNREFUSED}
	used := kgo.BrokerMetadata{NodeID: 1, Host: "kafka-1", Port: 9092}

	c.OnBrokerConnect(used, 0, new(net.TCPConn), nil)
	c.OnBrokerConnect(used, 0, nil, refused)
	c.OnBrokerConnect(kgo.BrokerMetadata{NodeID: -1 << 31, Host: "kafka", Port: 9092}, 0, nil, refused)
	c.OnBrokerConnect(kgo.BrokerMetadata{NodeID: 2, Host: "kafka", Port: 9092}, 0, nil, refused)
	c.OnBrokerConnect(kgo.BrokerMetadata{NodeID: 3, Host: "kafka-3", Port: 9092}, 0, nil, &net.OpError{Op: "dial", Err: context.Canceled})
	if strings.Contains(log.String(), "advertised") {
		t.Error(log)
	}
}
