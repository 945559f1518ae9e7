// Package delivery takes a row from either source, streaming or polling, to Kafka or the
// dead-letter table. It reaches Kafka only through the Publisher interface. Users may not rely on this package.
package delivery

import (
	"context"
	"errors"
	"log/slog"
	"maps"
	"slices"
	"sync/atomic"
	"time"

	"github.com/jackc/pglogrepl"
	"github.com/jackc/pgx/v5"

	"walrelay/checkpoint"
	"walrelay/outbox"
	"walrelay/postgres/leader"
	"walrelay/postgres/table"
	"walrelay/sink/topicdelay"
)

// Shared holds the dependencies of both sources. It outlives their sessions.
type Shared struct {
	Outbox      *table.Outbox // complete before the sources are created, and read-only afterwards
	Publisher   Publisher
	DeadLetters *DeadLetters
	Isolation   *Isolation
	Metrics     Metrics
	RowLimit    int // bytes; payload and headers of a larger row are not read
	Log         *slog.Logger

	// Lease is renewed by the session. In at-least-once, no record is sent to Kafka without it.
	Lease leader.Lease

	// The relay selects these implementations once, at startup.
	Guarantee Guarantee
	Tables    Tables

	// Settled is advanced by the sessions. The relay compares it between them.
	Settled Progress

	// What one session leaves to the next.
	Leadership Leadership

	Anomalies   Anomalies
	WaitContact WaitContact

	session latestSession
}

// Anomalies records the unusual rows that the relay has met, so that it can report them across sessions.
type Anomalies struct {
	Locks LockWatch

	warnedRemoved atomic.Bool
	warnedIgnored atomic.Bool
	unstored      unstoredRows
}

// Progress is how far the sources have got.
type Progress struct {
	LSN  pglogrepl.LSN // the last stream settled all rows before it
	Rows uint64        // rows read from a table and settled
}

// Tables maintains walrelay_state and the dead-letter table, under the advisory lock.
type Tables interface {
	// Ensure creates missing tables if the role may, and reports dropped ones. Sessions call it
	// through Shared.Admit. It fails if the sharding record forbids the session to publish.
	Ensure(context.Context, *pgx.Conn, table.Info) (Admission, error)
	// Check returns an error, which ends the session, if a table was dropped since Ensure.
	Check(context.Context, *pgx.Conn) error
}

// NoTables is the Tables of a relay that has no tables of its own.
type NoTables struct{}

func (NoTables) Ensure(context.Context, *pgx.Conn, table.Info) (Admission, error) {
	return Admission{}, nil
}

func (NoTables) Check(context.Context, *pgx.Conn) error { return nil }

// Publisher produces events to Kafka. Only the session's goroutine calls Publish, in source order.
// Publish must not block or retain ev.
//
// If Publish returns nil, it reports the outcome to the Acker exactly once, with token. ErrPending
// means that the caller should retry after Wake. Any other error means that the event is
// unpublishable.
//
// Records may linger for a few milliseconds to form a batch. A session calls Flush before it waits,
// unless it is catching up on a backlog.
type Publisher interface {
	Publish(ev *outbox.Event, token uint64, to Acker) error
	Flush()
	Wake() <-chan struct{}
	// FreeBytes returns the memory that is left for records in flight. It may be negative, and rises
	// with an acknowledgement or a signal on Wake.
	FreeBytes() int64
	// Revalidate keeps cached schemas and topic limits from rejecting events until they are reloaded.
	Revalidate()
	// Waiting returns the number of events by topic that are queued for a missing or unauthorised topic, or nil if there are
	// none. Other topics continue meanwhile. Such events count as in flight for up to KAFKA_UNKNOWN_TOPIC_WAIT.
	Waiting() map[string]int
	// DiscardQueued removes the queued events and returns their number. They were never sent, and their
	// Ackers are not called.
	DiscardQueued() int
}

// Acker receives the outcome of an event. It is called on the Kafka client's goroutines and must
// not block.
type Acker interface {
	Acked(token uint64, err error)

	// Save fills in the checkpoint record that covers all events up to token. Exactly-once calls it
	// before a commit, and may repeat the call until a later event is produced, even after the
	// session has ended.
	Save(token uint64, to *checkpoint.Record)
}

// BackPressure warns if unavailable topics block all others. The zero value is ready to use.
type BackPressure struct{ warnedAt time.Time }

const (
	backPressureLogInterval = time.Minute
	maxListedTopics         = 1000 // a flood of missing topics would otherwise repeat a line of hundreds of kilobytes
)

// WarnIfBlocked logs, at most once a minute, if every record in flight is waiting for an
// unavailable topic. waiting holds the number of such records by topic.
func (b *BackPressure) WarnIfBlocked(log *slog.Logger, waiting map[string]int, inFlight int) {
	if len(waiting) == 0 || time.Since(b.warnedAt) < backPressureLogInterval {
		return
	}
	for _, n := range waiting {
		inFlight -= n
	}
	if inFlight > 0 {
		return
	}

	listed := waiting
	if len(waiting) > maxListedTopics {
		listed = make(map[string]int)
		for _, topic := range topicdelay.First(slices.Sorted(maps.Keys(waiting))) {
			listed[topic] = waiting[topic]
		}
	}

	b.warnedAt = time.Now()
	log.Warn("all topics are blocked: events for unavailable topics fill the in-flight window", "waiting", listed, "topic_count", len(waiting))
}

// ErrPending means that a Publisher cannot accept an event yet, for example while it loads topic
// metadata. The source retries the event.
var ErrPending = errors.New("the publisher cannot accept the event yet")

// AddRows counts rows that were read from a table and settled.
func (p *Progress) AddRows(n int) { p.Rows += uint64(n) }

// SetLSN records how far the last stream has settled.
func (p *Progress) SetLSN(lsn pglogrepl.LSN) { p.LSN = lsn }
