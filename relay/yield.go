package relay

import (
	"context"
	"log/slog"
	"math/rand/v2"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5"

	"walrelay/delivery"
	"walrelay/internal/timing"
	"walrelay/postgres"
	"walrelay/postgres/leader"
	"walrelay/postgres/table"
	"walrelay/relay/admission"
	"walrelay/relay/control"
	"walrelay/sink"
)

// A leader that cannot reach Kafka yields to a standby that can:
//
//  1. After failing to reach some broker for yieldAfter, the leader takes the request lock.
//  2. A standby that sees the request probes every broker. If it passes CanPublish, like a candidate
//     among replicas, it takes the offer lock on the connection on which it waits.
//  3. The leader sees the offer and tries Kafka once more, because the outage may just have ended
//     for both. If that fails too, it aborts its session and abandons the records in flight.
//
// Without an offer nothing happens, so an outage of Kafka itself does not move the leadership.

const (
	yieldAfter    = 15 * time.Second // longer than Kafka takes by default to fence a failed broker
	yieldInterval = 2 * time.Second
	probeTimeout  = 5 * time.Second // plus yieldInterval, well within leader.IdleTimeout
	yieldPause    = 3 * time.Second // gives the standby several attempts at the lock

	unassignedInterval = 5 * time.Second // between the probes of a relay that waits for Options.Internal.Assigned
)

var errYielded = &delivery.RestartError{Reason: delivery.ReasonYielded, Text: "Kafka is unreachable from this relay: yielded to a standby that can reach it"}

// yielder ends the loop's term if a standby should take over, and makes a standby's offer. It is safe for concurrent use.
type yielder struct {
	outbox   *table.Outbox
	member   *control.Options
	sink     *sink.Producer
	activity *activity
	fitness  *fitness
	sharding *admission.Gate
	failures *failureLog
	log      *slog.Logger

	cutOff     atomic.Bool                        // this leader has failed to reach some broker for yieldAfter
	requested  atomic.Bool                        // this standby has seen a request since its last probe
	reachesAll atomic.Bool                        // every broker responded to this standby's last probe
	interrupt  atomic.Pointer[context.CancelFunc] // ends the current session and its drain
}

// reachesKafka implements Supervised.ReachesKafka.
func (y *yielder) reachesKafka() bool {
	if y.sink.Reachable() != nil {
		return false
	}
	if t := y.member.Pooled; t != nil {
		return t.Pool().CanPublish()
	}
	return !y.cutOff.Load() && (y.reachesAll.Load() || !y.member.Unassigned())
}

// onRequest reports whether this standby offers to take over.
func (y *yielder) onRequest() bool {
	y.requested.Store(true)
	return y.reachesAll.Load() && y.reachesKafka() && y.fitness.canPublish()
}

// beginTerm returns a context that is cancelled if the relay yields before the next call.
func (y *yielder) beginTerm() context.Context {
	term, interrupt := context.WithCancel(context.Background())
	y.interrupt.Store(&interrupt)
	return term
}

// awaitSuccessor leaves the lock to the standbys for a while. The jitter keeps two relays without
// Kafka from always beating a third to it. It returns false if ctx is cancelled first.
func awaitSuccessor(ctx context.Context) bool {
	return timing.Sleep(ctx, yieldPause+rand.N(time.Second)) == nil
}

// run probes the brokers until ctx ends, for yielding and for the assignment to replicas. It
// contacts neither server while the relay is assigned and all relays are healthy.
func (y *yielder) run(ctx context.Context) {
	interval := yieldInterval
	if y.member.Unassigned() {
		interval = 0 // it is no candidate before the first probe
	}

	for timing.Sleep(ctx, interval) == nil {
		unassigned := y.member.Unassigned()
		requested := y.requested.Swap(false)

		// Every broker must respond to an unassigned relay once, or a replica that lost its work because it
		// reaches only some would get it straight back.
		if !unassigned || !y.reachesAll.Load() {
			y.reachesAll.Store((unassigned || requested) && y.probeKafka(ctx) == nil)
		}

		interval = yieldInterval
		switch standby := y.activity.isStandby(); {
		case unassigned:
			interval = unassignedInterval
			y.sink.Probe(ctx)
		case standby && y.sink.Reachable() != nil:
			y.sink.Probe(ctx) // a response makes a former leader ready again
		case !standby && y.kafkaSuspect():
			y.requestTakeover(ctx)
		}
	}
}

// kafkaSuspect reports whether there is a reason to probe the brokers.
func (y *yielder) kafkaSuspect() bool {
	return y.failures.kafkaFailedWithin(yieldAfter) || y.sink.Reachable() != nil || y.sink.Oldest() >= probeTimeout || y.sink.CreateUnanswered()
}

func (y *yielder) probeKafka(ctx context.Context) error {
	ctx, done := context.WithTimeout(ctx, probeTimeout)
	defer done()
	return y.sink.CheckBrokers(ctx)
}

// requestTakeover returns once Kafka is reachable or the relay is no longer the leader.
func (y *yielder) requestTakeover(ctx context.Context) {
	request := postgres.NewPool(y.outbox.Database, 1)
	defer request.CloseIdle()
	defer y.cutOff.Store(false)

	for began := time.Now(); ; {
		y.cutOff.Store(time.Since(began) >= yieldAfter)

		// A supervisor that assigns relays moves them itself, according to ReachesKafka.
		offered := y.cutOff.Load() && y.member.Assigned == nil && y.isOffered(ctx, request)
		err := y.probeKafka(ctx)
		if err == nil || ctx.Err() != nil || y.activity.isStandby() {
			return
		}

		if interrupt := y.interrupt.Load(); offered && interrupt != nil {
			y.log.Warn("yielding to a standby that can reach kafka", "error", err, "remedy", "check the network between this relay and the brokers")
			(*interrupt)()
			return
		}

		if timing.Sleep(ctx, yieldInterval) != nil {
			return
		}
	}
}

// isOffered holds the request and reports whether a standby has answered it. PostgreSQL errors
// count as no answer; the session reports them.
func (y *yielder) isOffered(ctx context.Context, request *postgres.Pool) (offered bool) {
	ctx, done := context.WithTimeout(ctx, probeTimeout)
	defer done()

	_ = request.With(ctx, func(conn *pgx.Conn) error {
		info, err := y.outbox.Describe(ctx, conn)
		if err != nil {
			return err
		}
		if closed, _ := y.sharding.Closed(); closed {
			return nil
		}
		offered, err = leader.New(conn.PgConn(), info.TableOID, y.outbox.Shard).RequestTakeover(ctx)
		return err
	})
	return offered
}
