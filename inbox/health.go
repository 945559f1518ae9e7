package inbox

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"
)

var (
	errNotRunning = errors.New("the consumer is not running")
	errStarting   = errors.New("it has not answered yet")
)

// Ready returns nil if the consumer is running and can handle events, and otherwise the reason. It is not ready if
// Kafka or the database is unavailable, none of its topics exists, or a partition has finished no event for a minute
// although it has some. Dead letters do not count. Ready does no I/O, and may be called concurrently with Run.
func (c *Consumer[Tx]) Ready() error {
	h, running := c.Inbox.healthOf.Load(c)
	if !running {
		return errNotRunning
	}
	return h.(*health).ready()
}

// health is what the goroutines of one call of Consumer.Run have last seen of the servers.
type health struct {
	stopping   <-chan struct{}
	client     *groupClient
	queues     *dispatcher
	stallLimit time.Duration
	errorLasts time.Duration           // for which a failed fetch counts; kgo reports a lasting failure every few seconds
	backlog    atomic.Pointer[backlog] // nil if it is unknown

	mu              sync.Mutex
	database, kafka error
}

func newHealth[Tx any](ctx context.Context, in *Inbox[Tx], client *groupClient, queues *dispatcher) *health {
	return &health{
		stopping:   ctx.Done(),
		client:     client,
		queues:     queues,
		stallLimit: in.warnAfter,
		errorLasts: 3 * in.probeEvery,
		database:   errStarting,
		kafka:      errStarting,
	}
}

// setDatabase records the result of a call of inbox_positions. Events are handled despite a refusal.
func (h *health) setDatabase(err error) {
	if isRefusal(err) || errors.Is(err, errServerChanged) {
		err = nil
	}

	h.mu.Lock()
	defer h.mu.Unlock()
	h.database = err
}

func (h *health) setKafka(err error) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.kafka = err
}

func (h *health) ready() error {
	select {
	case <-h.stopping:
		return errors.New("the consumer is stopping")
	default:
	}

	h.mu.Lock()
	database := h.database
	kafka := h.kafka
	h.mu.Unlock()

	if database != nil {
		return fmt.Errorf("the database is unavailable: %w", database)
	}
	if err := cmp.Or(kafka, h.queues.fetchErrorWithin(h.errorLasts)); err != nil {
		return fmt.Errorf("cannot read from kafka: %w", err)
	}
	if _, generation := h.client.GroupMetadata(); generation <= 0 {
		return fmt.Errorf("the consumer has not joined the group %s", h.client.group)
	}
	if id, stall := h.queues.longestStall(); stall >= h.stallLimit {
		return fmt.Errorf("partition %s/%d has finished no event for %s", id.topic, id.number, stall.Round(time.Second))
	}
	return nil
}

// longestStall returns the partition that has had events for the longest time without finishing one.
func (d *dispatcher) longestStall() (id partitionID, longest time.Duration) {
	d.mu.Lock()
	defer d.mu.Unlock()

	for _, p := range d.partitions {
		if stall := time.Since(p.progressAt); len(p.queue) > 0 && stall > longest {
			id = p.id
			longest = stall
		}
	}
	return id, longest
}

// fetchFailure is the last error of a fetch.
type fetchFailure struct {
	err error
	at  time.Time
}

func (d *dispatcher) fetchErrorWithin(period time.Duration) error {
	if last := d.fetchFailure.Load(); last != nil && time.Since(last.at) < period {
		return last.err
	}
	return nil
}

// backlog describes the dead letters of a consumer.
type backlog struct {
	events        int64
	oldestSeconds float64
}

// measureBacklog keeps the backlog of s.health current.
func (s *session[Tx]) measureBacklog(ctx context.Context) error {
	warned := false
	return newSchedule(2*s.inbox.probeEvery).run(ctx, func(ctx context.Context) error {
		b := new(backlog)
		err := s.inbox.begin(ctx, func(tx Tx) error {
			return markRefusal(s.inbox.row(ctx, tx, s.inbox.calls.backlog, s.inbox.consumer).Scan(&b.events, &b.oldestSeconds))
		})
		if err != nil {
			b = nil
		}
		s.health.backlog.Store(b)

		if isRefusal(err) && !warned { // others report an outage
			s.log.Warn("cannot count the dead letters for the metrics", "error", explain(err))
		}
		warned = isRefusal(err)
		return nil
	})
}
