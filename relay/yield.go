package relay

import (
	"context"
	"math/rand/v2"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5"

	"walrelay/delivery"
	"walrelay/internal/timing"
	"walrelay/postgres"
	"walrelay/postgres/leader"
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

// yieldState connects the supervisor with monitorKafka.
type yieldState struct {
	cutOff      atomic.Bool                        // this leader has failed to reach some broker for yieldAfter
	kafkaFailed atomic.Bool                        // Relay.failed is an error from Kafka
	requested   atomic.Bool                        // this standby has seen a request since its last probe
	reachesAll  atomic.Bool                        // every broker responded to this standby's last probe
	interrupt   atomic.Pointer[context.CancelFunc] // ends the current session and its drain
}

// onRequest reports whether this standby offers to take over.
func (r *Relay) onRequest() bool {
	r.yield.requested.Store(true)
	return r.yield.reachesAll.Load() && Supervised{r}.CanPublish()
}

// beginTerm returns a context that is cancelled if the relay yields before the next call.
func (y *yieldState) beginTerm() context.Context {
	term, interrupt := context.WithCancel(context.Background())
	y.interrupt.Store(&interrupt)
	return term
}

// session runs one session, and aborts it if term ends.
func (r *Relay) session(term, stopCtx, abortCtx context.Context) error {
	stopCtx, stop := r.host.sessionContext(stopCtx)
	defer stop()

	abortCtx, abort := r.host.sessionContext(abortCtx)
	defer abort()
	defer context.AfterFunc(term, func() { abort(); stop() })()

	err := r.source.Session(stopCtx, abortCtx)
	r.source.fitness.sessionEnded(err)
	return err
}

// awaitSuccessor leaves the lock to the standbys for a while. The jitter keeps two relays without
// Kafka from always beating a third to it. It returns false if ctx is cancelled first.
func (r *Relay) awaitSuccessor(ctx context.Context) bool {
	r.report(errYielded)
	return timing.Sleep(ctx, yieldPause+rand.N(time.Second)) == nil
}

// monitorKafka probes the brokers until ctx ends, for yielding and for the assignment to replicas. It
// contacts neither server while the relay is assigned and all relays are healthy.
func (r *Relay) monitorKafka(ctx context.Context) {
	interval := yieldInterval
	if r.source.member.Unassigned() {
		interval = 0 // it is no candidate before the first probe
	}

	for timing.Sleep(ctx, interval) == nil {
		unassigned := r.source.member.Unassigned()
		requested := r.yield.requested.Swap(false)

		// Every broker must respond to an unassigned relay once, or a replica that lost its work because it
		// reaches only some would get it straight back.
		if !unassigned || !r.yield.reachesAll.Load() {
			r.yield.reachesAll.Store((unassigned || requested) && r.probeKafka(ctx) == nil)
		}

		interval = yieldInterval
		switch standby := r.source.view().Standby; {
		case unassigned:
			interval = unassignedInterval
			r.sink.Probe(ctx)
		case standby && r.sink.Reachable() != nil:
			r.sink.Probe(ctx) // a response makes a former leader ready again
		case !standby && r.kafkaSuspect():
			r.requestTakeover(ctx)
		}
	}
}

// kafkaSuspect reports whether there is a reason to probe the brokers.
func (r *Relay) kafkaSuspect() bool {
	if f := r.failed.Load(); f != nil && r.yield.kafkaFailed.Load() && time.Since(f.At) < yieldAfter {
		return true
	}
	return r.sink.Reachable() != nil || r.sink.Oldest() >= probeTimeout || r.sink.CreateUnanswered()
}

func (r *Relay) probeKafka(ctx context.Context) error {
	ctx, done := context.WithTimeout(ctx, probeTimeout)
	defer done()
	return r.sink.CheckBrokers(ctx)
}

// requestTakeover returns once Kafka is reachable or the relay is no longer the leader.
func (r *Relay) requestTakeover(ctx context.Context) {
	request := postgres.NewPool(r.source.outbox.Database, 1)
	defer request.CloseIdle()
	defer r.yield.cutOff.Store(false)

	for began := time.Now(); ; {
		r.yield.cutOff.Store(time.Since(began) >= yieldAfter)

		// A supervisor that assigns relays moves them itself, according to ReachesKafka.
		offered := r.yield.cutOff.Load() && r.source.member.Assigned == nil && r.source.isOffered(ctx, request)
		err := r.probeKafka(ctx)
		if err == nil || ctx.Err() != nil || r.source.view().Standby {
			return
		}

		if interrupt := r.yield.interrupt.Load(); offered && interrupt != nil {
			r.log.Warn("yielding to a standby that can reach kafka", "error", err, "remedy", "check the network between this relay and the brokers")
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
func (s *sources) isOffered(ctx context.Context, request *postgres.Pool) (offered bool) {
	ctx, done := context.WithTimeout(ctx, probeTimeout)
	defer done()

	_ = request.With(ctx, func(conn *pgx.Conn) error {
		info, err := s.outbox.Describe(ctx, conn)
		if err != nil {
			return err
		}
		if closed, _ := s.tables.Gate.Closed(); closed {
			return nil
		}
		offered, err = leader.New(conn.PgConn(), info.TableOID, s.outbox.Shard).RequestTakeover(ctx)
		return err
	})
	return offered
}
