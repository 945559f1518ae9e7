package simulation

import (
	"fmt"
	"time"

	"walrelay/postgres/shard"
	"walrelay/test/pgfake"
)

// lockHolder returns the connection that holds the advisory lock of pgfake's table, or nil.
func (w *world) lockHolder() *pgfake.Conn { return w.lockHolderOf(shard.ID{}) }

func (w *world) lockHolderOf(id shard.ID) *pgfake.Conn { return w.pg.LockHolder(lockKey(id)) }

func lockKey(id shard.ID) int64 { return 0x7772<<48 | tableOID<<16 | int64(id.Count<<8|id.Index) }

// route is the network path from a relay's host to a broker's address.
type route struct{ from, to string }

// IsolateLeader disconnects the current leader from a broker, or from all if Broker is negative.
// Other relays are not affected.
type IsolateLeader struct {
	Broker int
	For    time.Duration
}

func (a IsolateLeader) String() string {
	if a.Broker < 0 {
		return fmt.Sprintf("the leader cannot reach Kafka for %v", a.For)
	}
	return fmt.Sprintf("the leader cannot reach broker %d for %v", a.Broker, a.For)
}

func (a IsolateLeader) do(w *world) {
	holder := w.lockHolder()
	if holder == nil {
		return
	}

	for i := range w.ports {
		if a.Broker >= 0 && i != a.Broker%len(w.ports) {
			continue
		}

		block := func(delta int) {
			w.mu.Lock()
			defer w.mu.Unlock()
			w.isolated[route{from: holder.Process(), to: brokerAddress(i)}] += delta
		}

		block(1)
		w.later(a.For, func() { block(-1) })
		for _, l := range w.kafkaLinks(i) {
			if hostOf(l.From) == holder.Process() {
				l.Reset()
			}
		}
	}
}
