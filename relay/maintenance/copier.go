package maintenance

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"slices"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/twmb/franz-go/pkg/kerr"
	"golang.org/x/sync/errgroup"

	"walrelay/delivery"
	"walrelay/internal/panics"
	"walrelay/internal/timing"
	"walrelay/postgres"
	"walrelay/postgres/deadletter"
	"walrelay/postgres/table"
	"walrelay/sink"
	"walrelay/sink/registry"
)

// The intervals between checks for dead letters to copy to RELAY_DEAD_LETTER_TOPIC.
const (
	copyInterval       = time.Second
	pooledCopyInterval = 5 * time.Second
)

// copier copies dead letters to RELAY_DEAD_LETTER_TOPIC at least once: a row is marked as copied
// only after Kafka's acknowledgement. It has its own non-transactional client, so that problems
// with that topic do not block events.
type copier struct {
	topic    string
	limit    int // payload and headers are omitted above this many bytes
	outbox   table.Outbox
	pool     *postgres.Pool
	pooled   *Pooled
	newSink  func() (*sink.Producer, error)
	sink     *sink.Producer
	isLeader func() bool
	log      *slog.Logger
	failures failures
	copied   prometheus.Counter
}

func newCopier(o Options) *copier {
	c := &copier{topic: o.DeadLetterTopic, limit: int(o.Kafka.MaxMessageBytes), outbox: o.Outbox, pooled: o.Pooled, isLeader: o.IsLeader, log: o.Log,
		failures: failures{log: o.Log, failing: "cannot copy to the dead-letter topic; the rows remain in the dead-letter table",
			recovered: "copying to the dead-letter topic has resumed",
			count: prometheus.NewCounter(prometheus.CounterOpts{
				Name: "walrelay_dead_letter_copy_errors_total", Help: "Failed attempts to copy dead letters to RELAY_DEAD_LETTER_TOPIC."})},
		copied: prometheus.NewCounter(prometheus.CounterOpts{
			Name: "walrelay_dead_letters_copied_total", Help: "Dead letters copied to RELAY_DEAD_LETTER_TOPIC."}),
	}

	c.pool = cmp.Or(o.CopyPool, postgres.NewPool(o.Outbox.Database, 1))
	o.Registry.MustRegister(c.failures.count, c.copied)
	o.Kafka.Transactional = false
	o.Kafka.Linger = 0
	o.Kafka.Schemas = registry.Config{} // no schema registry: a mismatch may have caused the dead letter
	o.Kafka.UnknownTopicWait = 0        // fail at once; the rows stay in the dead-letter table
	o.Kafka.TopicConfig = DeadLetterTopicConfig(o.Kafka.TopicConfig)
	c.newSink = func() (*sink.Producer, error) {
		return sink.New(o.Kafka, prometheus.NewRegistry(), o.Log.With("client", "dead-letter topic"), o.KafkaOpts...)
	}
	return c
}

// DeadLetterTopicConfig returns KAFKA_TOPIC_CONFIG with cleanup.policy=delete, which also overrides the
// broker's default. A compacted topic would reject copies without a key, and never expire the others.
func DeadLetterTopicConfig(events sink.TopicConfig) sink.TopicConfig {
	policy := sink.TopicSetting{Name: "cleanup.policy", Value: "delete"}
	others := slices.DeleteFunc(slices.Clone(events), func(s sink.TopicSetting) bool { return s.Name == policy.Name })
	return append(others, policy)
}

// run copies until ctx is cancelled or the Kafka client gets a fatal error.
func (c *copier) run(ctx context.Context) error {
	if c.pooled != nil {
		return c.runPooled(ctx)
	}

	return c.withSink(ctx, func(ctx context.Context) {
		for timing.Sleep(ctx, copyInterval) == nil {
			if c.isLeader() {
				panics.Run(ctx, c.copyWhileLeader)
			}
		}
	})
}

// runPooled is run for a table that has no Kafka client of its own.
func (c *copier) runPooled(ctx context.Context) (fatal error) {
	for failed := false; fatal == nil && timing.Sleep(ctx, pooledCopyInterval) == nil; {
		if c.isLeader() && (c.pooled.HasNewDeadLetters() || failed) {
			panics.Run(ctx, func(ctx context.Context) {
				var err error
				err, fatal = c.copyIfAny(ctx)
				c.failures.record(ctx, err)
				failed = err != nil
			})
		}
	}
	return fatal
}

// copyIfAny creates a Kafka client only if a dead letter has no copy. fatal is the client's error.
func (c *copier) copyIfAny(ctx context.Context) (err, fatal error) {
	queue, err := deadletter.OpenCopyQueue(ctx, c.pool, &c.outbox, c.limit)
	if err != nil {
		return err, nil
	}

	batch, err := queue.Next(ctx)
	if err != nil {
		return err, nil
	}
	if len(batch) == 0 {
		return nil, nil
	}

	select {
	case c.pooled.Copying <- struct{}{}:
		defer func() { <-c.pooled.Copying }()
	case <-ctx.Done():
		return ctx.Err(), nil
	}

	fatal = c.withSink(ctx, func(ctx context.Context) { err = c.copyAll(ctx, queue) })
	return err, fatal
}

// withSink runs a Kafka client for the duration of work, and returns its fatal error.
func (c *copier) withSink(ctx context.Context, work func(context.Context)) (err error) {
	c.sink, err = c.newSink()
	if err != nil {
		return err
	}

	ctx, end := context.WithCancel(ctx)
	defer func() {
		end()
		c.sink.Close(ctx) // no flush: unacknowledged copies are sent again later
	}()

	group, ctx := errgroup.WithContext(ctx)
	group.Go(func() error { return c.sink.Run(ctx) })
	work(ctx)
	end()
	return group.Wait()
}

// copyWhileLeader copies dead letters until an error or the loss of leadership.
func (c *copier) copyWhileLeader(ctx context.Context) {
	defer c.pool.CloseIdle()

	queue, err := deadletter.OpenCopyQueue(ctx, c.pool, &c.outbox, c.limit)
	if err != nil {
		c.failures.record(ctx, err)
		return
	}

	for c.isLeader() {
		err := c.copyAll(ctx, queue)
		c.failures.record(ctx, err)
		if err != nil {
			return
		}
		if err := timing.Sleep(ctx, copyInterval); err != nil {
			return
		}
	}
}

// copyAll copies every dead letter that has no copy.
func (c *copier) copyAll(ctx context.Context, queue *deadletter.CopyQueue) error {
	for {
		batch, err := queue.Next(ctx)
		if err != nil {
			return err
		}
		if len(batch) == 0 {
			return nil
		}

		err = c.copy(ctx, batch)
		if err := errors.Join(err, queue.MarkDone(ctx, batch)); err != nil {
			return err
		}
	}
}

// copy publishes a batch, and searches it for the records that Kafka rejects.
func (c *copier) copy(ctx context.Context, copies []*deadletter.Copy) error {
	rejection, err := c.send(ctx, copies...)
	if err != nil {
		return err
	}
	if rejection == nil {
		return nil
	}

	done := func(l *deadletter.Copy) bool { return l.Done }
	send := func(group []*deadletter.Copy) (rejection, err error) { return c.send(ctx, group...) }
	reject := func(l *deadletter.Copy, rejection error) error { return c.reject(ctx, l, rejection) }
	return delivery.Bisect(slices.DeleteFunc(slices.Clone(copies), done), send, reject, done)
}

// reject retries an invalid copy without its value, and skips it if Kafka rejects that too.
func (c *copier) reject(ctx context.Context, l *deadletter.Copy, rejection error) (err error) {
	if l.HasValue {
		l.HasValue = false
		rejection, err = c.send(ctx, l)
	}
	if err != nil {
		return err
	}
	if rejection == nil {
		return nil
	}

	c.log.Warn("the dead-letter topic rejected a copy even without its value; the row remains in the dead-letter table",
		"topic", c.topic, "event_id", l.Event.ID.String(), "error", rejection)
	c.failures.count.Inc()
	l.Done = true
	return nil
}

// send produces the copies and waits for the results. rejection is set if Kafka rejected a batch for
// the content of a record.
func (c *copier) send(ctx context.Context, copies ...*deadletter.Copy) (rejection, err error) {
	acks := make([]ackChannel, len(copies))
	for i, l := range copies {
		acks[i] = make(ackChannel, 1)
		e := c.sink.Acquire()
		e.Record.FillDeadLetter(c.topic, &l.Event, l.Cause, l.HasValue)
		if err := c.sink.Send(ctx, e, acks[i], 0); err != nil {
			acks[i] <- err
		}
	}

	for i, l := range copies {
		var result error
		select {
		case result = <-acks[i]:
		case <-ctx.Done():
			return nil, ctx.Err()
		}

		switch {
		case result == nil:
			l.Done = true
			c.copied.Inc()
		case sink.Classify(result) == sink.Row && !errors.Is(result, kerr.InvalidTopicException): // an invalid topic is not the row's fault
			rejection = result
		default:
			err = result
		}
	}

	return rejection, err
}

// ackChannel receives the result of producing one record.
type ackChannel chan error

func (a ackChannel) Acked(_ uint64, err error) { a <- err }
