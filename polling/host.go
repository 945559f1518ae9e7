package polling

import (
	"context"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/prometheus/client_golang/prometheus"

	"walrelay/delivery/batch"
	"walrelay/postgres"
	"walrelay/postgres/leader"
)

// Host provides the connection of a table's polling sessions, which is either dedicated or shared with
// the other tables of a pool. Only the goroutine that runs the sessions calls it.
type Host interface {
	// Open starts a polling session and returns its connection. Call Close even if it fails.
	Open(context.Context, HostedSession) (*pgx.Conn, error)

	// Acquire waits for the advisory lock, and calls onStandby once if another relay holds it.
	Acquire(ctx context.Context, lock *leader.Lock, onStandby func()) error

	batch.Waiter

	// Drain waits for the outcome of the records that a session of either source has left in flight.
	// It abandons them if another relay may have become the leader, or if term has ended.
	Drain(term, abortCtx context.Context) error

	// Close releases the connection and the advisory lock, if the table has them.
	Close()
}

// HostedSession is what a Host needs to know about a session.
type HostedSession struct {
	Channels       []string // those on which the session may listen
	OnNotification pgconn.NotificationHandler
	CleanupSQL     func() string // optional; returns what must run at the end of the session if its connection stays open
}

// Hosting holds the values by which polling adapts to its Host.
type Hosting struct {
	// IdleInterval returns the time between the polls of a table without pending rows. interval is
	// the configured one, and notified is whether the session listens for inserts.
	IdleInterval func(interval time.Duration, notified bool) time.Duration

	// TableCheckInterval is the time between two calls of Tables.Check while there are no dead letters.
	TableCheckInterval time.Duration

	// Histogram registers a histogram, and returns the one that polling must use in its place.
	Histogram func(prometheus.Histogram) prometheus.Histogram

	// Cycles, if set, receives the duration of each batch in seconds, from reading to settling.
	Cycles prometheus.Observer

	// Queries, if set, lends connections between sessions. Otherwise polling opens one.
	Queries *postgres.Pool

	// Err, if set, means that the host monitors the connection. It returns why the table is not served.
	Err func() error

	// Inserts, if set, means that the host ends Wait when it learns of new rows.
	Inserts  *Inserts
	UsesSlot bool        // the host tries to learn of them from the WAL
	Woken    func() bool // it currently does
}

// DedicatedHosting returns the values for a table with its own connection.
func DedicatedHosting(reg prometheus.Registerer) Hosting {
	return Hosting{
		IdleInterval:       func(interval time.Duration, _ bool) time.Duration { return interval },
		TableCheckInterval: 30 * time.Second,
		Histogram:          func(h prometheus.Histogram) prometheus.Histogram { reg.MustRegister(h); return h },
		Woken:              func() bool { return false },
	}
}
