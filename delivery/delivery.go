// Package delivery takes a row from either source, streaming or polling, to Kafka or the
// dead-letter table. It reaches Kafka only through the Publisher interface. Users may not rely on this package.
//
// The sources work with three values, each with its own lifetime. [Deps] is constant, [Memory] is what one session
// leaves to the next, and a [Session] holds the conditions of one session.
package delivery

import (
	"context"
	"errors"
	"log/slog"
	"maps"
	"slices"
	"time"

	"github.com/jackc/pgx/v5"

	"walrelay/checkpoint"
	"walrelay/internal/logonce"
	"walrelay/outbox"
	"walrelay/postgres/leader"
	"walrelay/postgres/table"
	"walrelay/sink/topicdelay"
)

// Deps holds the dependencies of both sources. The relay selects them at startup, and never replaces them.
type Deps struct {
	Outbox    *table.Outbox // read-only
	Publisher Publisher
	Guarantee Guarantee
	Lease     *leader.Lease // renewed by the session; in at-least-once, no record is sent to Kafka without it
	Metrics   Metrics
	RowLimit  int // bytes; payload and headers of a larger row are not read
	Log       *slog.Logger

	Tables            Tables
	DeadLetters       *DeadLetters
	UnusedDeadLetters UnusedDeadLetters
}

// OrderKey returns the key within which the event's row must be settled in order, or nil.
func (d *Deps) OrderKey(ev *outbox.Event) []byte {
	if !d.Guarantee.SettlesInOrder() {
		return nil
	}
	return d.DeadLetters.router.Key(ev)
}

// Tables maintains walrelay_state and the dead-letter table, under the advisory lock.
type Tables interface {
	// Ensure creates missing tables if the role may, and reports dropped ones. Sessions call it
	// through Memory.Admit. It fails if the sharding record forbids the session to publish.
	Ensure(context.Context, *pgx.Conn, table.Info) (Admission, error)
	// Check returns an error, which ends the session, if a table was dropped since Ensure.
	Check(context.Context, *pgx.Conn) error
}

// UnusedDeadLetters examines the dead-letter table for a relay that does not use it. See deadletter.Store.
type UnusedDeadLetters interface {
	MayHaveReadableRows(context.Context, *pgx.Conn) (bool, error)
	CheckUnused(ctx context.Context, conn *pgx.Conn, why string) (warning string, err error)
}

// NoTables is the Tables and the UnusedDeadLetters of a relay that has no tables of its own.
type NoTables struct{}

func (NoTables) Ensure(context.Context, *pgx.Conn, table.Info) (Admission, error) {
	return Admission{}, nil
}

func (NoTables) Check(context.Context, *pgx.Conn) error { return nil }

func (NoTables) MayHaveReadableRows(context.Context, *pgx.Conn) (bool, error) { return false, nil }

func (NoTables) CheckUnused(context.Context, *pgx.Conn, string) (string, error) { return "", nil }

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
type BackPressure struct{ logged logonce.Messages }

const (
	backPressureLogInterval = time.Minute
	maxListedTopics         = 1000 // a flood of missing topics would otherwise repeat a line of hundreds of kilobytes
)

// WarnIfBlocked logs, at most once a minute, if every record in flight is waiting for an
// unavailable topic. waiting holds the number of such records by topic.
func (b *BackPressure) WarnIfBlocked(log *slog.Logger, waiting map[string]int, inFlight int) {
	for _, n := range waiting {
		inFlight -= n
	}
	if len(waiting) == 0 || inFlight > 0 || !b.logged.Due("blocked", backPressureLogInterval) {
		return
	}

	listed := waiting
	if len(waiting) > maxListedTopics {
		listed = make(map[string]int)
		for _, topic := range topicdelay.First(slices.Sorted(maps.Keys(waiting))) {
			listed[topic] = waiting[topic]
		}
	}

	log.Warn("all topics are blocked: events for unavailable topics fill the in-flight window", "waiting", listed, "topic_count", len(waiting))
}

// ErrPending means that a Publisher cannot accept an event yet, for example while it loads topic
// metadata. The source retries the event.
var ErrPending = errors.New("the publisher cannot accept the event yet")
