package inbox

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"runtime/debug"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
	"golang.org/x/sync/errgroup"
)

// Consumer reads topics and handles each event once: partitions independently of each other, and the
// events of a partition in order. An event that keeps failing is dead-lettered in the database, as
// are later events with its key; other keys continue. Dead letters are retried at the start and every
// minute, in each key's order, while new events are handled.
type Consumer[Tx any] struct {
	Inbox *Inbox[Tx]
	// Handle applies an event in tx, which is committed if it returns nil. An error, a panic or a
	// failed commit counts as a try. Waiting for an unavailable database does not. See also Permanent.
	// Unless the inbox has a single connection, Handle is called concurrently, even for one partition:
	// a dead letter can be retried during a new event of another key.
	Handle func(ctx context.Context, tx Tx, e Event) error
	// Tries is the number of attempts before an event is dead-lettered; the default is 5. After three
	// events in a row have used all theirs, their partition does not wait between tries until one succeeds.
	Tries int
	Keep  time.Duration // how long handled event ids are stored (see Inbox.PruneOwn); zero is forever
	Log   *slog.Logger  // the default is slog.Default()
}

const (
	defaultTries  = 5 // 1.5 seconds of backoff in total
	failureRun    = 3 // events in a row that use all their tries before a partition omits the backoff
	minBackoff    = 100 * time.Millisecond
	maxBackoff    = 10 * time.Second
	retryEvery    = time.Minute
	pruneEvery    = time.Hour
	commitTimeout = 10 * time.Second // for the final offset commit
)

// Run consumes until ctx is done and then returns nil. The options must name the brokers and
// topics; the consumer group defaults to Config.Consumer. Run reads committed records only, and
// commits the offsets of finished events every 5 seconds and on a rebalance, before it calls the
// options' OnPartitionsRevoked. It returns an error if the inbox is misconfigured.
//
// FetchMaxWait defaults to 100 ms. A much longer wait slows down a partition that has a backlog
// while the others are idle.
func (c *Consumer[Tx]) Run(ctx context.Context, opts ...kgo.Opt) error {
	queues := newDispatcher(c.handle, c.log())
	client, err := newClient(c.Inbox.consumer, queues.revoke, opts)
	if err != nil {
		return fmt.Errorf("create the Kafka client: %w", err)
	}
	defer client.Close()
	defer func() {
		commitCtx, cancel := context.WithTimeout(context.WithoutCancel(ctx), commitTimeout)
		defer cancel()
		if err := client.CommitMarkedOffsets(commitCtx); err != nil {
			c.log().Warn("final offset commit failed; some events will be redelivered", "error", err)
		}
	}()

	// Ignore a database error here: c.retryPass below queries the database too, and reports it.
	if outdated, err := c.Inbox.outdated(ctx); err == nil && outdated {
		c.log().Warn("the inbox functions are missing or outdated; " + installHint)
	}

	group, groupCtx := errgroup.WithContext(ctx)
	group.Go(func() error { return queues.poll(groupCtx, client, group) })
	group.Go(func() error { return repeat(groupCtx, retryEvery, c.retryPass) })
	if c.Keep > 0 {
		group.Go(func() error { return repeat(groupCtx, pruneEvery, c.prune) })
	}
	if err := group.Wait(); ctx.Err() == nil {
		return err
	}
	return nil
}

func (c *Consumer[Tx]) prune(ctx context.Context) error {
	if _, err := c.Inbox.PruneOwn(ctx, c.Keep); err != nil && ctx.Err() == nil {
		c.log().Warn("cannot prune the inbox", "error", err)
	}
	return nil
}

// handle returns nil once an event of p is handled or dead-lettered. An error stops the consumer.
func (c *Consumer[Tx]) handle(ctx context.Context, p *partition, e Event) error {
	tries := 0
	backoff := minBackoff
	loggedPanic := false
	for {
		claimed, err := c.attempt(ctx, e, e.ID)
		if !claimed && errors.Is(err, ErrWaits) {
			if err := c.deadLetter(ctx, e, e.ID, err); err != nil {
				return err
			}
			claimed, err = c.catchUp(ctx, e, err)
		}
		if claimed {
			tries++
		}
		if cause, panicked := errors.AsType[panicError](err); panicked && !loggedPanic {
			c.log().Error("handler panicked", "event_id", e.ID, "topic", e.Topic, "error", cause, "stack", cause.stack)
			loggedPanic = true
		}

		switch {
		case err == nil:
			if claimed {
				p.failures = 0
			}
			return nil
		case ctx.Err() != nil:
			return ctx.Err()
		case !claimed && isFatal(err):
			return err
		case !claimed && isInvalidID(err):
			return c.deadLetter(ctx, e, e.location(), err)
		case isPermanent(err):
			return c.deadLetter(ctx, e, e.ID, err)
		case tries >= cmp.Or(c.Tries, defaultTries):
			p.failures++
			return c.deadLetter(ctx, e, e.ID, err)
		case claimed && p.failures >= failureRun:
			continue
		}

		c.log().Warn("event failed; will retry", "event_id", e.ID, "topic", e.Topic, "tries", tries, "error", err)
		if err := sleep(ctx, backoff); err != nil {
			return err
		}
		backoff = min(2*backoff, maxBackoff)
	}
}

// deadLetter stores a new event under id, and logs that.
func (c *Consumer[Tx]) deadLetter(ctx context.Context, e Event, id string, reason error) error {
	if err := c.store(ctx, e, id, reason); err != nil {
		return err
	}
	c.log().Error("event dead-lettered", "event_id", id, "topic", e.Topic, "reason", reason)
	return nil
}

// store creates or updates a dead letter. It retries until it succeeds, because the key's next event
// must not overtake this one.
func (c *Consumer[Tx]) store(ctx context.Context, e Event, id string, reason error) error {
	for backoff := minBackoff; ; backoff = min(2*backoff, maxBackoff) {
		err := c.Inbox.storeDeadLetter(ctx, e, id, reason.Error())
		if err == nil || isFatal(err) || ctx.Err() != nil {
			return err
		}
		c.log().Warn("cannot dead-letter event; will retry", "event_id", id, "error", err)
		if err := sleep(ctx, backoff); err != nil {
			return err
		}
	}
}

// attempt processes an event once. A panic in the handler becomes an error, because the process
// would otherwise crash on the same event after every restart.
func (c *Consumer[Tx]) attempt(ctx context.Context, e Event, storedID string) (claimed bool, err error) {
	if c.Handle == nil {
		return false, errNoHandler
	}
	return c.Inbox.process(ctx, e, storedID, func(tx Tx) (err error) {
		defer func() {
			if value := recover(); value != nil {
				err = panicError{value: fmt.Sprint(value), stack: string(debug.Stack())}
			}
		}()
		return c.Handle(ctx, tx, e)
	})
}

// repeat starts task now and then once per interval, until it fails or ctx is done. Runs do not overlap.
func repeat(ctx context.Context, interval time.Duration, task func(context.Context) error) error {
	for {
		next := time.Now().Add(interval)
		if err := task(ctx); err != nil {
			return err
		}
		if err := sleep(ctx, time.Until(next)); err != nil {
			return err
		}
	}
}

func sleep(ctx context.Context, backoff time.Duration) error {
	select {
	case <-ctx.Done():
		return ctx.Err()
	case <-time.After(backoff):
		return nil
	}
}

func (c *Consumer[Tx]) log() *slog.Logger { return cmp.Or(c.Log, slog.Default()) }
