package sink

import (
	"bytes"
	"context"
	"encoding/binary"
	"io"
	"math/rand/v2"
	"net"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kfake"
)

const modelTopic = "flow"

// brokerDelays describes how long a cluster takes for produce requests.
type brokerDelays struct {
	service  []time.Duration // per broker, for one request after another
	overlap  time.Duration   // added to each response, without delaying the next request
	distance time.Duration   // the network's round trip, which applies to every kind of request
	jitter   float64         // the share of service and overlap that is exponentially distributed
}

// brokerModel is a kfake with delays, for tests in virtual time. Broker n leads partition n of modelTopic.
type brokerModel struct {
	*kafka
	t        *testing.T
	network  kfake.VirtualNetwork
	distance time.Duration

	mu struct {
		sync.Mutex
		delays   brokerDelays
		random   *rand.Rand
		requests int
	}
}

func startModel(t *testing.T, delays brokerDelays) *brokerModel {
	m := &brokerModel{t: t, distance: delays.distance}
	m.mu.delays = delays
	m.mu.random = rand.New(rand.NewPCG(3, 4))

	var ports []int
	for i := range delays.service {
		ports = append(ports, 9092+i)
	}
	brokers := int32(len(ports))
	cluster := kfake.MustCluster(kfake.Ports(ports...), kfake.ListenFn(m.network.Listen), kfake.SeedTopics(brokers, modelTopic))
	t.Cleanup(cluster.Close)

	for i := range brokers {
		if err := cluster.MoveTopicPartition(modelTopic, i, i); err != nil {
			t.Fatal(err)
		}
	}

	m.kafka = &kafka{brokers: cluster.ListenAddrs(), fake: cluster}
	return m
}

func (m *brokerModel) setService(service []time.Duration) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.mu.delays.service = service
}

func (m *brokerModel) requests() int {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.mu.requests
}

// nextRequest counts a produce request and returns its delays.
func (m *brokerModel) nextRequest(broker int) (service, overlap time.Duration) {
	m.mu.Lock()
	defer m.mu.Unlock()

	m.mu.requests++
	d := m.mu.delays
	scale := 1 - d.jitter + d.jitter*m.mu.random.ExpFloat64()
	return time.Duration(float64(d.service[broker]) * scale), time.Duration(float64(d.overlap) * scale)
}

func (m *brokerModel) dial(ctx context.Context, network, address string) (net.Conn, error) {
	server, err := m.network.DialContext(ctx, network, address)
	if err != nil {
		return nil, err
	}

	const maxRequests = 64
	near, far := net.Pipe()
	c := &delayedConn{
		Conn:      near,
		server:    server,
		model:     m,
		broker:    slices.Index(m.brokers, address),
		due:       make(chan time.Time, maxRequests),
		responses: make(chan []byte, maxRequests),
	}

	go c.receive()
	go c.deliver(far)
	return c, nil
}

// delayedConn passes requests on at once, and delivers each response when the modeled broker would.
type delayedConn struct {
	net.Conn
	server    net.Conn
	model     *brokerModel
	broker    int
	busyUntil time.Time
	due       chan time.Time
	responses chan []byte
}

func (c *delayedConn) Write(request []byte) (int, error) {
	due := time.Now()
	if isProduceRequest(request) {
		service, overlap := c.model.nextRequest(c.broker)
		c.busyUntil = due.Add(max(time.Until(c.busyUntil), 0) + service)
		due = c.busyUntil.Add(overlap)
	}

	c.due <- due.Add(c.model.distance)
	return c.server.Write(request)
}

func (c *delayedConn) Close() error {
	c.server.Close()
	return c.Conn.Close()
}

func (c *delayedConn) receive() {
	defer close(c.responses)

	for {
		var response bytes.Buffer
		if _, err := io.CopyN(&response, c.server, 4); err != nil {
			return
		}
		if _, err := io.CopyN(&response, c.server, int64(binary.BigEndian.Uint32(response.Bytes()))); err != nil {
			return
		}
		c.responses <- response.Bytes()
	}
}

func (c *delayedConn) deliver(client net.Conn) {
	defer client.Close()

	for response := range c.responses {
		if wait := time.Until(<-c.due); wait > 0 { // see flusher.scheduleLocked
			select {
			case <-time.After(wait):
			case <-c.model.t.Context().Done():
				continue
			}
		}

		_, _ = client.Write(response) // fails only if the client has closed the connection
	}
}
