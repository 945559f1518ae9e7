package relay

import (
	"context"
	"math/rand/v2"
	"sync/atomic"
	"time"

	"walrelay/internal/conn/postgres"
	"walrelay/internal/engine/delivery"
	"walrelay/internal/store/leader"
)

// A leader that cannot reach Kafka yields to a standby that can:
//
//  1. After failing to reach some broker for yieldAfter, the leader takes the request lock.
//  2. A standby that sees the request and reaches every broker takes the offer lock.
//  3. The leader sees the offer and tries Kafka once more, because the outage may just have ended
//     for both. If that fails too, it aborts its session and abandons the records in flight.
//
// Without an offer nothing happens, so an outage of Kafka itself does not move the leadership.

const (
	yieldAfter    = 15 * time.Second // longer than Kafka takes by default to fence a failed broker
	yieldInterval = 2 * time.Second
	probeTimeout  = 5 * time.Second // plus yieldInterval, well within leader.IdleTimeout
	yieldPause    = 3 * time.Second // gives the standby several attempts at the lock
)

var errYielded = &delivery.RestartError{Reason: "yielded", Text: "Kafka is unreachable from this relay: yielded to a standby that can reach it"}

// yieldState connects the supervisor with negotiateTakeovers.
type yieldState struct {
	cutOff      atomic.Bool                        // this leader has failed to reach some broker for yieldAfter
	kafkaFailed atomic.Bool                        // Relay.failed is an error from Kafka
	requestedAt atomic.Int64                       // when this standby last saw a request, in Unix nanoseconds
	interrupt   atomic.Pointer[context.CancelFunc] // ends the current session and its drain
}

func (y *yieldState) onRequest() { y.requestedAt.Store(time.Now().UnixNano()) }

func (y *yieldState) requested() bool {
	return time.Since(time.Unix(0, y.requestedAt.Load())) < 2*leader.RequestInterval
}

// beginTerm returns a context that is cancelled if the relay yields before the next call.
func (y *yieldState) beginTerm() context.Context {
	term, interrupt := context.WithCancel(context.Background())
	y.interrupt.Store(&interrupt)
	return term
}

// session runs one session, and aborts it if term ends.
func (r *Relay) session(term, stopCtx, abortCtx context.Context) error {
	stopCtx, stop := context.WithCancel(stopCtx)
	defer stop()
	abortCtx, abort := context.WithCancel(abortCtx)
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
	return postgres.Sleep(ctx, yieldPause+rand.N(time.Second)) == nil
}

// negotiateTakeovers runs both sides of the protocol until ctx ends. It contacts neither server
// while all relays are healthy.
func (r *Relay) negotiateTakeovers(ctx context.Context) {
	for postgres.Sleep(ctx, yieldInterval) == nil {
		switch standby := r.source.view().Standby; {
		case standby && r.yield.requested() && r.source.fitness.err() == nil:
			r.offerTakeover(ctx)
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
	return r.sink.Reachable() != nil || r.sink.Oldest() >= probeTimeout
}

func (r *Relay) probeKafka(ctx context.Context) error {
	ctx, done := context.WithTimeout(ctx, probeTimeout)
	defer done()
	return r.sink.CheckBrokers(ctx)
}

// requestTakeover returns once Kafka is reachable or the relay is no longer the leader.
func (r *Relay) requestTakeover(ctx context.Context) {
	request := sideLock{outbox: &r.source.outbox, timeout: probeTimeout, signal: (*leader.Lock).Request}
	defer request.release()
	defer r.yield.cutOff.Store(false)
	for began := time.Now(); ; {
		r.yield.cutOff.Store(time.Since(began) >= yieldAfter)
		// A supervisor that assigns relays moves them itself, according to ReachesKafka.
		offered := r.yield.cutOff.Load() && r.source.member.Assigned == nil && isOffered(ctx, &request)
		err := r.probeKafka(ctx)
		if err == nil || ctx.Err() != nil || r.source.view().Standby {
			return
		}
		if interrupt := r.yield.interrupt.Load(); offered && interrupt != nil {
			r.log.Warn("yielding to a standby that can reach kafka", "error", err, "remedy", "check the network between this relay and the brokers")
			(*interrupt)()
			return
		}
		if postgres.Sleep(ctx, yieldInterval) != nil {
			return
		}
	}
}

// isOffered holds the request and reports whether a standby has answered it. PostgreSQL errors
// count as no answer; the session reports them.
func isOffered(ctx context.Context, request *sideLock) bool {
	if held, _ := request.ensure(ctx); !held {
		return false
	}
	ctx, done := context.WithTimeout(ctx, probeTimeout)
	defer done()
	free, err := request.lock.Offer().IsFree(ctx)
	return err == nil && !free
}

// offerTakeover holds the offer for as long as it is requested and this standby reaches Kafka.
func (r *Relay) offerTakeover(ctx context.Context) {
	offer := sideLock{outbox: &r.source.outbox, timeout: probeTimeout, signal: (*leader.Lock).Offer}
	defer offer.release()
	for r.yield.requested() && r.source.view().Standby && r.probeKafka(ctx) == nil {
		_, _ = offer.ensure(ctx) // fails if another standby has offered, which serves as well
		if postgres.Sleep(ctx, yieldInterval) != nil {
			return
		}
	}
}
