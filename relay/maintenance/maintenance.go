// Package maintenance runs the leader's background tasks on separate connections: deleting rows
// after OUTBOX_RETENTION, managing daily partitions, and copying dead letters to
// RELAY_DEAD_LETTER_TOPIC. A slow or retrying task does not delay publishing. Users may not rely on this package.
package maintenance

import (
	"context"
	"log/slog"
	"sync/atomic"
	"time"

	"github.com/jackc/pglogrepl"
	"github.com/prometheus/client_golang/prometheus"
	"github.com/twmb/franz-go/pkg/kgo"
	"golang.org/x/sync/errgroup"

	"walrelay/internal/panics"
	"walrelay/postgres"
	"walrelay/postgres/table"
	"walrelay/sink"
)

// Options configure the tasks.
type Options struct {
	Outbox          table.Outbox
	Retention       time.Duration // OUTBOX_RETENTION; 0 keeps published rows
	DeadLetterTopic string        // RELAY_DEAD_LETTER_TOPIC; empty disables copying
	Kafka           sink.Config   // for the dead-letter topic
	KafkaOpts       []kgo.Opt
	IsLeader        func() bool // tasks run only while it returns true
	IsStandby       func() bool // another relay is the leader; may be nil
	Registry        prometheus.Registerer
	Log             *slog.Logger

	// UnstoredIgnored returns the ignored rows that walrelay_state may lack. Streamed returns the LSN up to which the relay has
	// looked for such rows, and false if it does not stream. Both may be nil.
	UnstoredIgnored func() table.Unsent
	Streamed        func() (pglogrepl.LSN, bool)

	// Pools that are shared with other relays. If nil, the task has a connection of its own.
	CopyPool, RetentionPool *postgres.Pool

	Pooled *Pooled // nil unless the table is one of a pool
}

// Pooled makes the tasks cheap enough for thousands of tables. Retention runs less often, and the
// dead-letter topic has a Kafka client only while there is something to copy.
type Pooled struct {
	Copying           chan struct{} // a semaphore, held while the client exists
	HasNewDeadLetters func() bool   // since the last call
}

// Tasks are the maintenance tasks of one outbox.
type Tasks struct {
	retention *retention
	copier    *copier // nil without a dead-letter topic
}

// New creates the tasks and registers their metrics. It opens no connection.
func New(o Options) *Tasks {
	c := &Tasks{retention: newRetention(o)}
	if o.DeadLetterTopic != "" {
		c.copier = newCopier(o)
	}
	return c
}

// Run runs the tasks until ctx is cancelled. It fails only if the Kafka client of the dead-letter
// topic gets a fatal error.
func (t *Tasks) Run(ctx context.Context) error {
	group, ctx := errgroup.WithContext(ctx)
	if t.copier != nil {
		group.Go(func() error { return t.copier.run(ctx) })
	}
	panics.Run(ctx, t.retention.run)
	return group.Wait()
}

// RetentionError returns why the last retention round failed or kept expired rows, or nil. Any goroutine may call it.
func (t *Tasks) RetentionError() error { return t.retention.problem() }

// leaderGauge hides a gauge on a standby, whose value dates from its time as the leader.
type leaderGauge struct {
	prometheus.Collector
	isStandby func() bool
}

func (g leaderGauge) Collect(to chan<- prometheus.Metric) {
	if g.isStandby == nil || !g.isStandby() {
		g.Collector.Collect(to)
	}
}

// failures counts the failed rounds of a task. It logs each new error, and the recovery.
type failures struct {
	log       *slog.Logger
	count     prometheus.Counter
	failing   string                // log message for an error
	recovered string                // log message for the recovery
	last      atomic.Pointer[error] // of the last round; nil after a success
}

func (f *failures) current() error {
	if err := f.last.Load(); err != nil {
		return *err
	}
	return nil
}

// record records the result of a round, unless ctx is cancelled.
func (f *failures) record(ctx context.Context, err error) {
	switch {
	case ctx.Err() != nil:
	case err == nil:
		if f.last.Swap(nil) != nil {
			f.log.Info(f.recovered)
		}
	default:
		f.count.Inc()
		if last := f.last.Swap(&err); last == nil || (*last).Error() != err.Error() {
			f.log.Warn(f.failing, "error", err)
		}
	}
}
