// Package replay republishes outbox rows that the relay has already published.
//
// It can run concurrently with the relay: it reads only published rows, writes nothing to the
// database, and uses its own Kafka client without a transactional id.
package replay

import (
	"context"
	"errors"
	"log/slog"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"golang.org/x/sync/errgroup"
	"golang.org/x/time/rate"

	"walrelay/cmd/walrelay/internal/progress"
	"walrelay/decoder"
	"walrelay/internal/timing"
	"walrelay/outbox/identity"
	"walrelay/postgres/setup"
	"walrelay/postgres/table"
	"walrelay/router"
	"walrelay/sink"
)

// Options hold the relay's settings and the events to replay.
type Options struct {
	setup.Settings
	Kafka           sink.Config
	PageRows        int           // maximum rows per page
	PageBytes       int           // maximum bytes per page; a single row may exceed it
	ShutdownTimeout time.Duration // how long an interrupted replay waits for acknowledgements

	Filter Filter
	Topic  string // overrides the routed topic if not empty
	Rate   int    // maximum events per second; 0 means unlimited
	Log    *slog.Logger
	Line   *progress.Line // shows progress
}

// Replay is a single-use replay: call Survey, Run and Close.
type Replay struct {
	o       Options
	outbox  table.Outbox
	router  *router.Router
	sink    *sink.Producer
	abort   context.CancelFunc // stops an interrupted replay from waiting for acknowledgements
	aborted context.Context

	// With Options.Topic, usual routes as if that were unset. Its columns follow those of router in an event.
	usual        *router.Router
	usualColumns int // the index of the first

	limiter *rate.Limiter
	after   int64 // all matching rows up to this position are acknowledged or skipped
	to      int64 // the last position to replay
	// After Kafka rejects a batch, rows up to this position are bisected to find the invalid one.
	isolateTo int64
	retry     time.Duration
	result    Result
	page      atomic.Pointer[page] // in flight
	completed atomic.Int64         // rows of earlier pages
}

// Result is the progress of a replay.
type Result struct {
	Published   int64   // acknowledged by Kafka
	Skipped     int64   // unpublishable
	Faults      []Fault // the first maxFaults skipped rows
	Remaining   Rows    // the rows that were not replayed
	Unconfirmed int     // remaining rows that may have reached Kafka
}

// maxFaults is how many skipped rows are listed individually.
const maxFaults = 10

// resetOffsetsHint is the alternative if the table has no published rows.
const resetOffsetsHint = "to reread events that Kafka retains, reset the consumer's offsets (kafka-consumer-groups.sh --reset-offsets)"

// newReplay validates the options. It opens no connection.
func newReplay(o Options) (*Replay, error) {
	r := &Replay{o: o, limiter: newLimiter(o.Rate), retry: retryMin}
	if o.Topic != "" && identity.Format(o.Router.Format) == identity.Debezium {
		// Replay.route applies --topic by setting Event.Topic. This format ignores that field, so
		// override the router's settings instead.
		o.Router.Topic = o.Topic
		o.Router.TopicMap = ""
		o.Router.TopicRegex = ""
		o.Router.TopicRename = ""
	}

	source, routes, err := setup.Routed(o.ForReading())
	if err != nil {
		return nil, err
	}

	r.outbox = *source
	r.router = routes
	if r.o.Topic != "" {
		r.usual, err = router.New(r.o.Router, source.DatabaseName())
		if err == nil { // the replay itself does not need the usual topics
			r.usualColumns = len(source.ExtraColumns)
			r.outbox.ExtraColumns = append(source.ExtraColumns, r.usual.Columns()...)
		}
	}

	r.sink, err = sink.New(o.Kafka, prometheus.NewRegistry(), o.Log)
	if err != nil {
		return nil, err
	}

	r.aborted, r.abort = context.WithCancel(context.Background())
	return r, nil
}

// Close closes the Kafka client without waiting for acknowledgements. Call it after Survey and Run
// have returned.
func (r *Replay) Close() {
	r.abort()
	r.sink.Close(r.aborted)
}

// progress returns the number of completed events. It may be called concurrently with Run.
func (r *Replay) progress() int64 {
	n := r.completed.Load()
	if p := r.page.Load(); p != nil {
		n += p.acked.Load()
	}
	return n
}

// Run publishes the surveyed rows until it finishes or ctx is done. The result is valid even with
// an error. A nil error means that every row was acknowledged or skipped.
func (r *Replay) Run(ctx context.Context, s *Survey) (Result, error) {
	stopCtx, stop := context.WithCancel(ctx)
	defer stop()
	abortCtx, cancel := context.WithCancel(r.aborted)
	defer cancel()
	defer context.AfterFunc(stopCtx, func() {
		timer := time.AfterFunc(r.o.ShutdownTimeout, cancel)
		context.AfterFunc(abortCtx, func() { timer.Stop() })
	})()

	sinkCtx, stopSink := context.WithCancel(context.WithoutCancel(ctx))
	defer stopSink()

	var group errgroup.Group
	group.Go(func() error {
		defer stop() // the sink returns early on a fatal Kafka error
		return r.sink.Run(sinkCtx)
	})

	defer r.o.Line.Follow(s.Published, r.progress)()

	r.after, r.to = s.span.after, s.span.to
	r.result.Remaining = s.Rows

	// Without integer row ids the survey has no id range. Start with the whole filter as remaining, in
	// case the replay stops before it has listed the ids.
	if s.Rows == (Rows{}) {
		r.after = 0
		r.to = s.Published
		r.result.Remaining = r.o.Filter.Rows
	}

	err := r.publish(stopCtx, abortCtx, s)
	stopSink()
	if serr := group.Wait(); serr != nil {
		err = serr // the root cause
	}

	if r.after >= r.to {
		err = nil // all rows completed before the error
	}

	return r.result, err
}

// publish produces the rows page by page, reading the next page while one is in flight.
func (r *Replay) publish(stopCtx, abortCtx context.Context, s *Survey) error {
	src, err := openTable(stopCtx, &r.o, &r.outbox)
	if err != nil {
		return err
	}
	defer src.reader.Close()

	if src.idCursor != nil {
		r.o.Log.Info("sorting events", "by", s.Order)
		if err := src.idCursor.open(stopCtx, src.selection, s.newest); err != nil {
			return err
		}
		r.after = 0
		r.to = src.idCursor.rows
		r.result.Remaining.To = src.idCursor.last
	}

	var next *page
	for {
		p := next
		next = nil

		if p == nil {
			p, err = src.page(stopCtx, span{r.after, r.to})
			if err != nil {
				return err
			}
			if p == nil {
				return nil
			}
		}

		r.page.Store(p)
		err = r.producePage(stopCtx, abortCtx, src, p)
		if err == nil && p.failure.Load() == nil {
			next, err = src.page(stopCtx, span{p.last, r.to})
		}

		r.await(abortCtx, p)
		r.account(p)
		if err != nil {
			return err
		}

		if failure := p.failure.Load(); failure != nil {
			next = nil // read again from the failed row, to preserve order
			if err := r.prepareRetry(stopCtx, p, *failure); err != nil {
				return err
			}
		} else {
			r.retry = retryMin
		}

		if abortCtx.Err() != nil {
			return abortCtx.Err()
		}
		if next == nil && p.failure.Load() == nil {
			return nil
		}
	}
}

// account adds the page's completed rows to the result and advances the resume position.
func (r *Replay) account(p *page) {
	n := p.completed()
	for i := range n {
		fault := p.rows[i].fault
		if fault == nil {
			r.result.Published++
			continue
		}

		r.result.Skipped++
		if len(r.result.Faults) < maxFaults {
			r.result.Faults = append(r.result.Faults, *fault)
		}
	}

	r.page.Store(nil)
	r.completed.Add(int64(n))
	r.result.Unconfirmed = 0

	if n == len(p.rows) {
		r.after = p.last
		r.result.Remaining.From = p.next
		return
	}

	r.after = p.rows[n].position - 1
	r.result.Remaining.From = p.rows[n].id
	r.result.Unconfirmed = p.produced - n
}

const (
	retryMin = 50 * time.Millisecond
	retryMax = 5 * time.Second
)

// prepareRetry returns the page's produce error if it is fatal. Otherwise it backs off or, if Kafka
// rejected a batch, has the rows bisected to find the invalid record.
func (r *Replay) prepareRetry(stopCtx context.Context, p *page, err error) error {
	switch sink.Classify(err) {
	case sink.Fatal:
		return err
	case sink.Row:
		last := &p.rows[p.produced-1]
		r.isolateTo = last.position
		r.o.Log.Warn("kafka rejected a batch: retrying its events in smaller groups", "error", err, "up_to_row", last.id)
		return nil
	}

	r.o.Log.Warn("producing to kafka failed: retrying", "error", err)
	if err := timing.Sleep(stopCtx, r.retry); err != nil {
		return err
	}

	r.retry = min(2*r.retry, retryMax)
	return nil
}

// errTooLarge reports a row that was too large to read.
var errTooLarge = errors.New("payload and headers exceed four times KAFKA_MAX_MESSAGE_BYTES")

// isRowError reports whether an error is permanent and specific to one row. An unavailable topic is
// not: skipping its rows would drop events that can be published once the topic is fixed.
func isRowError(err error) bool {
	_, unreadable := errors.AsType[*decoder.RowError](err)
	_, unroutable := errors.AsType[*router.Unroutable](err)
	_, skipped := errors.AsType[*sink.RowError](err)
	_, expanded := errors.AsType[*router.ExpansionError](err)
	return unreadable || unroutable || skipped || expanded || errors.Is(err, errTooLarge)
}
