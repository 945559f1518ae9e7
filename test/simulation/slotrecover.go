package simulation

import (
	"context"
	"fmt"
	"math/rand/v2"
	"net"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5"

	"walrelay/outbox"
	"walrelay/postgres/setup"
	"walrelay/postgres/shard"
	"walrelay/postgres/state"
	"walrelay/replication/slotlifecycle"
	"walrelay/test/pgfake"
)

// Disturbance interferes with the first run of walrelay slot recover.
type Disturbance struct {
	KillAt   int  // if not 0, the command is killed at this write to PostgreSQL
	DropSlot bool // the slot is dropped after the comparison with Kafka
}

// recoveryWrites exceeds the number of writes to PostgreSQL in a recovery.
const recoveryWrites = 90

// recoversByCommand reports whether the operator repairs a lost slot with walrelay slot recover. The others
// mark the published rows, as earlier releases advised.
func (w *world) recoversByCommand() bool {
	byHand := w.plan.Setup.MarksByHand || (w.plan.Seed%4 == 3 && !w.plan.Setup.SkipsOld)
	return w.hasState() && !byHand
}

// nextDisturbance returns that of a recovery. In a generated plan, the seed decides it.
func (w *world) nextDisturbance(first bool) Disturbance {
	if !first {
		return Disturbance{}
	}
	if w.plan.Seed == 0 {
		return w.plan.Recovery
	}
	r := rand.New(rand.NewPCG(w.plan.Seed, 0))
	return Disturbance{KillAt: r.IntN(2 * recoveryWrites), DropSlot: r.IntN(4) == 0}
}

// recoverSlot runs walrelay slot recover with the settings of a relay that has exited. If it fails, the next
// relay exits too, and the operator tries again.
func (w *world) recoverSlot(ctx context.Context, p *process) {
	n := w.recoveries.Add(1)
	disturb := w.nextDisturbance(n == 1)
	host := fmt.Sprintf("10.2.%d.%d", n/250, 1+n%250)
	o := p.options
	writes := new(atomic.Int64)
	source, _, err := setup.Routed(setup.Settings{
		Database: o.Database, Outbox: o.Outbox, AfterPublish: o.Relay.AfterPublish, Router: o.Router, Shard: shard.All(o.Relay.Shards)[max(o.Shard, 1)-1],
		Slot: o.Replication.Slot, Publication: o.Replication.Publication, MessagePrefix: o.Replication.MessagePrefix,
		Dial: func(ctx context.Context, network, address string) (net.Conn, error) {
			conn, err := w.postgresNet.From(host)(ctx, network, address)
			if err != nil {
				return nil, err
			}
			return watchedConn{Conn: conn, beforeWrite: func() {
				if writes.Add(1) == int64(disturb.KillAt) {
					w.ban(host)
				}
			}}, nil
		},
	})
	if err != nil {
		w.violate(NothingRuns, "walrelay slot recover: %v", err)
		return
	}

	slots := setup.Slots(source)
	slots.Failover = o.Replication.Failover
	slots.Log = o.Log
	var pending []outbox.EventID
	var absent rowIDs
	began := time.Now()

	listed, err := slotlifecycle.Recovery{
		Slots: slots,
		Compare: func(ctx context.Context, c slotlifecycle.Candidates) (err error) {
			absent, pending, err = w.findAbsent(ctx, c, state.For(source).Name())
			return err
		},
		Decide: func(state.Gap) (slotlifecycle.Decision, error) {
			if disturb.DropSlot {
				w.openGap(0)
				w.pg.DropSlot(slots.Names.Slot())
			}
			return slotlifecycle.Decision{Publish: []slotlifecycle.IDs{absent}}, nil
		},
	}.Run(ctx)

	w.log.add(fmt.Appendf(nil, "t=%.3fs walrelay slot recover ended after %d writes: %d rows, %v\n",
		time.Since(bubbleStart).Seconds(), writes.Load(), listed, err))
	if err == nil {
		for _, id := range pending {
			w.mark(id, func(m *marks) { m.recovered = began })
		}
	}
}

// findAbsent stands in for the audit. It also returns the events of all pending rows, however old.
func (w *world) findAbsent(ctx context.Context, c slotlifecycle.Candidates, name string) (absent rowIDs, pending []outbox.EventID, err error) {
	onKafka := make(map[outbox.EventID]bool)
	if w.ledger.inDoubt() {
		records, err := w.read(30 * time.Second)
		if err != nil {
			return nil, nil, err
		}
		for _, r := range records {
			onKafka[eventOf(r)] = true
		}
	}

	var id string
	var event [16]byte
	var xid uint64
	rows, _ := c.Conn.Query(ctx, pgfake.CandidatesSQL, name)
	_, err = pgx.ForEachRow(rows, []any{&id, &event, &xid}, func() error {
		pending = append(pending, event)
		if xid >= c.Horizon.XID && !onKafka[event] && !w.ledger.acked(event) {
			absent = append(absent, id)
		}
		return nil
	})
	return absent, pending, err
}

// mustBeRecovered reports whether the event's row was pending during a recovery that no failover has undone.
// No gap excuses the loss of such an event, unless the relay could not know of that gap.
func (w *world) mustBeRecovered(e *expected) bool {
	m := e.marks
	return !m.recovered.IsZero() && !w.rolledBackSince(m.recovered) && !e.fate.Removed && !m.undone && !m.unrecorded && !w.inUnrecordedGap(e)
}

type rowIDs []string

func (ids rowIDs) Len() int64 { return int64(len(ids)) }

func (ids rowIDs) Each(yield func(string) error) error {
	for _, id := range ids {
		if err := yield(id); err != nil {
			return err
		}
	}
	return nil
}

// watchedConn calls a function before each write.
type watchedConn struct {
	net.Conn
	beforeWrite func()
}

func (c watchedConn) Write(b []byte) (int, error) {
	c.beforeWrite()
	return c.Conn.Write(b)
}
