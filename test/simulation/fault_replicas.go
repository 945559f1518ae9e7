package simulation

import (
	"fmt"
	"math/rand/v2"
	"net"
	"slices"
	"time"
)

// SlowReplicas makes the brokers take a service time for each request of a connection, one request after another,
// as Apache Kafka does while it waits for its replicas.
type SlowReplicas struct{ Service, For time.Duration }

func (a SlowReplicas) String() string {
	return fmt.Sprintf("the brokers answer one request in %v for %v", a.Service, a.For)
}

func (a SlowReplicas) do(w *world) {
	w.serviceTime.Store(int64(a.Service))
	w.later(a.For, func() { w.serviceTime.Store(0) })
}

// serialListener applies the world's service time to a broker's connections.
type serialListener struct {
	net.Listener
	w *world
}

func (l serialListener) Accept() (net.Conn, error) {
	conn, err := l.Listener.Accept()
	if err != nil {
		return nil, err
	}
	return serialConn{Conn: l.w.withLateRequests(conn), w: l.w}, nil
}

type serialConn struct {
	net.Conn
	w *world
}

// Write relies on kfake writing one whole response per call.
func (c serialConn) Write(response []byte) (int, error) {
	time.Sleep(time.Duration(c.w.serviceTime.Load()))
	return c.Conn.Write(response)
}

// replicated gives a third of the plans a period in which transactions commit faster than the brokers answer. The
// relay then holds its flushes, and a fault follows while it does.
func replicated(p Plan) Plan {
	g := &generator{Rand: rand.New(rand.NewPCG(p.Seed, 0x7265706c696361)), length: p.Steps[len(p.Steps)-1].At}
	if !g.one(3) {
		return p
	}

	const transactions = 120
	at := g.moment()
	service := g.between(5*time.Millisecond, 40*time.Millisecond)
	length := transactions * service / 3
	p.Steps = append(p.Steps, Step{At: at, Do: SlowReplicas{Service: service, For: 2 * length}})

	for i := range uint64(transactions) {
		w := Write{Seed: p.Seed<<20 | 1<<19 | 1<<17 | 1<<12 | i, Rows: 2, Keys: 3}
		p.Steps = append(p.Steps, Step{At: at + time.Duration(i)*length/transactions, Do: w})
	}

	fault := pick(g, slices.Concat(relayFaults, kafkaFaults[1:]))
	p.Steps = append(p.Steps, Step{At: at + g.between(length/2, length), Do: fault(g)})
	p.Steps = sorted(p.Steps)
	return p
}
