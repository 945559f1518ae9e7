package sink

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
)

// replacement holds the requests for a new kgo client, and the state of the replacement in progress.
// Any goroutine may request one. With at-least-once, topics.run performs it. The package comment lists the reasons.
type replacement struct {
	draining     atomic.Bool                        // Produce returns ErrPending until the client is replaced
	drained      chan struct{}                      // signaled when outstanding reaches 0 while draining
	abandoning   atomic.Bool                        // the client is being replaced because its records are overdue
	cancelLookup atomic.Pointer[context.CancelFunc] // interrupts the current request of topics.run

	force   chan string   // requests a new client without draining; carries the reason
	abandon chan string   // requests abandonOverdue; carries the reason
	retire  chan struct{} // requests retireClient
	checkID atomic.Bool   // a broker error may have invalidated the producer id

	refreshFailures atomic.Pointer[refreshFailures] // of the current client
	idRejections    idRejections
}

func newReplacement() replacement {
	return replacement{
		drained: make(chan struct{}, 1),
		force:   make(chan string, 1),
		abandon: make(chan string, 1),
		retire:  make(chan struct{}, 1),
	}
}

// replaceClient drains the client and replaces it. A forced request cuts the wait short
// and fails the outstanding records.
//
// kgo caches each topic's id and batch limit. Purging the topic would refresh both, but also
// restart its sequence numbers in the same producer epoch. The broker would then acknowledge new
// batches as duplicates without writing them (observed on Kafka 4.4). A new client gets a new
// producer id.
func (p *Producer) replaceClient(ctx context.Context, reason string) error {
	p.replacement.draining.Store(true)
	defer notify(p.wake) // wakes a caller that got ErrPending during the drain
	defer p.replacement.draining.Store(false)
	defer p.replacement.abandoning.Store(false)

	for forced := false; p.outstanding.Load() > 0 && !forced; {
		select {
		case <-p.replacement.drained:
		case <-p.replacement.force:
			forced = true
		case <-ctx.Done():
			return ctx.Err()
		}
	}

	p.client.Load().Close()
	for timeout := time.After(promiseTimeout); p.outstanding.Load() > 0; {
		select {
		case <-p.replacement.drained:
		case <-timeout:
			return fmt.Errorf("the kafka client reported no result for %d records: restart walrelay to retry them", p.outstanding.Load())
		}
	}

	client, err := p.newClient()
	if err != nil {
		return err
	}

	p.client.Store(client)
	select {
	case <-p.replacement.force: // discard a request that concerned the old client
	default:
	}

	p.metrics.replaced.Add(1)
	p.log.Info("kafka client replaced", "reason", reason)
	return nil
}

func (p *Producer) replaceAtOnce() {
	p.requestReplace("records of the previous session were still unacknowledged")
	if end := p.replacement.cancelLookup.Load(); end != nil {
		(*end)()
	}
}

// lookupContext returns a context that GiveBack cancels. Lookups run on the goroutine that replaces
// the client, so an unresponsive broker would otherwise delay the replacement.
func (p *Producer) lookupContext(ctx context.Context) (context.Context, context.CancelFunc) {
	ctx, end := context.WithCancel(ctx)
	p.replacement.cancelLookup.Store(&end)
	if len(p.replacement.force) > 0 { // GiveBack ran before the cancel function was stored
		end()
	}
	return ctx, end
}

// requestReplace asks topics.run to replace the client without draining it.
func (p *Producer) requestReplace(reason string) { offer(p.replacement.force, reason) }

// Abandon fails the overdue records with class Session, without blocking. In at-least-once they may
// have been written nevertheless. In exactly-once their transaction is aborted.
func (p *Producer) Abandon() { p.mode.abandon() }

func (a atLeastOnce) abandon() {
	offer(a.p.replacement.abandon, "records for a paused or unavailable topic were abandoned")
}

func (txs *transactions) abandon() { txs.restartStalled() }

// abandonOverdue replaces the client, because kgo cannot cancel a batch whose outcome is unknown. It
// first stops admitting records, so that no other batch is cut off. Only topics.run calls it.
func (p *Producer) abandonOverdue(ctx context.Context, reason string) error {
	if p.ages.oldest() < overdueAge {
		return nil // the request concerned the previous client
	}

	if s, ok := p.mode.(*shared); ok {
		return s.tryReplaceClient(ctx, reason)
	}

	p.replacement.draining.Store(true)
	for before := int64(-1); before != p.outstanding.Load() && len(p.replacement.force) == 0; {
		before = p.outstanding.Load()
		select {
		case <-time.After(abandonGrace):
		case reason := <-p.replacement.force:
			p.requestReplace(reason)
		case <-ctx.Done():
		}
	}

	p.replacement.abandoning.Store(true)
	p.requestReplace(reason)
	return p.replaceClient(ctx, reason)
}

// ErrAbandoned fails a record that the producer has stopped waiting for. No later record of its partition was acknowledged.
var ErrAbandoned = errors.New("stopped waiting for an acknowledgement")

func (p *Producer) wrapAbandoned(err error) error {
	if p.replacement.abandoning.Load() && errors.Is(err, kgo.ErrClientClosed) {
		return fmt.Errorf("%w: %w", ErrAbandoned, err)
	}
	return err
}

// replaceStaleClient replaces the client, once, if a lookup has found that its cached metadata is outdated.
func (ts *topics) replaceStaleClient(ctx context.Context, due map[string]*topic) error {
	var stale []*topic
	for _, t := range due {
		if t.found == nil || t.found.err != nil {
			continue
		}
		t.limit.Store(t.found.limit) // first, because the new client can get a record at once
		if ts.clientIsStale(t) {
			stale = append(stale, t)
		}
	}

	if len(stale) == 0 {
		return nil
	}

	err := ts.p.mode.replaceClient(ctx, "topic "+stale[0].name+" was recreated, or its partitions or limits changed")
	if !errors.Is(err, errPostponed) {
		return err
	}
	for _, t := range stale { // the next lookup asks again
		t.found = nil
		t.replacedFor = nil
	}
	return nil
}

// clientIsStale reports whether the client has cached an outdated topic id, batch limit or
// partition count.
func (ts *topics) clientIsStale(t *topic) bool {
	if t.client != nil && t.found.partitions > t.clientPartitions {
		return true // kgo would notice only at its next periodic refresh
	}
	if t.client != nil && t.found.limit != t.clientLimit {
		return true // a later client also caches the old limit, with the topic's next record
	}
	if t.client != ts.p.client.Load() {
		return false // if this client has cached an old id, its records fail, which a later lookup notices below
	}
	if t.found.id != t.clientID {
		return true
	}
	if t.missing && t.found.id == [16]byte{} {
		return true // the topic was recreated, and the broker has no topic ids to compare
	}

	// kgo may have cached the id of a deleted topic that our own lookups never saw.
	r := t.denied.Load()
	if r == nil || r == t.replacedFor || !errors.Is(r.err, kerr.UnknownTopicID) && !errors.Is(r.err, kerr.InconsistentTopicID) {
		return false
	}

	t.replacedFor = r
	return true
}

// recoverProducerID replaces the client if it cannot get a producer id. kgo caches a non-retriable
// InitProducerId error and fails all later records with it, even after the broker has recovered.
// Only topics.run calls it.
func (p *Producer) recoverProducerID(ctx context.Context) error {
	if !p.replacement.checkID.Swap(false) {
		return nil
	}

	attempt, cancel := context.WithTimeout(ctx, requestTimeout)
	_, _, err := p.client.Load().ProducerID(attempt) // returns the cached id or error, if any
	cancel()

	if ctx.Err() != nil || !isPermanent(err) {
		return ctx.Err()
	}
	return p.replaceClient(ctx, "the broker denied a producer id ("+err.Error()+")")
}

// isPermanent reports whether err is a Kafka error that kgo does not retry.
func isPermanent(err error) bool {
	kafka, ok := errors.AsType[*kerr.Error](err)
	return ok && !kafka.Retriable
}

// replaceForgottenID receives the error of a kgo log entry, and requests a new client if INVALID_PRODUCER_ID_MAPPING
// persists. Azure Event Hubs returns that code after a timeout or an upgrade. kgo retries forever with further epochs of
// the same id, and cannot cancel a batch that has timed out before, so the records must be abandoned.
func (p *Producer) replaceForgottenID(err error) {
	if errors.Is(err, kerr.InvalidProducerIDMapping) && p.replacement.idRejections.add(time.Now()) >= overdueAge {
		offer(p.replacement.abandon, "the broker no longer knows the producer id")
	}
}

// idRejectionGap ends a series of rejections. It exceeds the time for which kgo waits for a response.
const idRejectionGap = time.Minute

// idRejections is the latest series of responses that have rejected the producer id.
type idRejections struct {
	mu          sync.Mutex
	first, last time.Time
}

// add records a rejection, and returns the duration of its series.
func (r *idRejections) add(now time.Time) time.Duration {
	r.mu.Lock()
	defer r.mu.Unlock()

	if now.Sub(r.last) > idRejectionGap {
		r.first = now
	}
	r.last = now
	return now.Sub(r.first)
}

// kgo tracks every topic that it has produced to. If a metadata refresh fails for one of them, it
// requests the metadata of all again after metadataMinAge, without limit. The only safe way to make
// it forget a topic is to replace the client; see replaceClient.

const (
	// retireAfter is how many refreshes must fail alike. That takes at least five seconds, by when a
	// new topic has propagated and the records of a deleted one have failed.
	retireAfter = 2 * unknownTopicRetries

	retireReason = "a topic was deleted, or access to it was revoked"
)

// lastingErrors are the texts by which kgo reports metadata errors that retries do not fix. The last
// one occurs if a topic was recreated with fewer partitions.
var lastingErrors = []string{kerr.UnknownTopicOrPartition.Message, kerr.TopicAuthorizationFailed.Message, logMissingPartition}

// refreshFailures counts the failed metadata refreshes of one client, which only its log reveals.
type refreshFailures struct {
	last  string // belongs to kgo's metadata goroutine
	count atomic.Int64
}

// observe receives a log entry of the client, and reports whether the client should be retired.
func (r *refreshFailures) observe(msg string, keyvals []any) bool {
	if msg != logMetadataUpdate || len(keyvals) < 2 {
		return false
	}

	why, _ := keyvals[1].(string)
	if !strings.Contains(why, logInnerErrors) || !slices.ContainsFunc(lastingErrors, func(text string) bool { return strings.Contains(why, text) }) {
		return false
	}
	if why != r.last {
		r.last = why
		r.count.Store(0)
	}

	return r.count.Add(1) >= retireAfter
}

// observeClientLog returns the receiver of a new client's log entries.
func (p *Producer) observeClientLog() func(string, []any) {
	failures := new(refreshFailures)
	p.replacement.refreshFailures.Store(failures)
	return func(msg string, keyvals []any) {
		p.onClientLog(msg, keyvals)
		if failures.observe(msg, keyvals) {
			notify(p.replacement.retire)
		}
	}
}

// retireClient replaces a client that keeps refreshing its metadata. If it cannot do so now, the next
// refresh repeats the request. Only topics.run calls it.
func (p *Producer) retireClient(ctx context.Context) error {
	// The request may concern the previous client, and draining delayed records would block all topics.
	if p.replacement.refreshFailures.Load().count.Load() < retireAfter || p.failures.delayed.Load() {
		return nil
	}

	defer p.topics.refreshAll() // forgets the topic, so that its next record looks it up

	return p.mode.retireClient(ctx)
}

func (a atLeastOnce) retireClient(ctx context.Context) error {
	return a.p.replaceClient(ctx, retireReason)
}

// retireClient also discards the client, because an idle relay does not call Resume. It must not wait
// for busy, which Resume holds while it waits for a lookup.
func (txs *transactions) retireClient(ctx context.Context) error {
	select {
	case txs.busy <- struct{}{}:
		defer func() { <-txs.busy }()
		txs.fail(errTopicChanged)
		txs.discardClient(ctx, txs.p.client.Load())
		txs.p.log.Info("kafka client replaced", "reason", retireReason)
		txs.p.metrics.replaced.Add(1)
	default:
		txs.fail(errTopicChanged) // the next record ends the session
	}
	return nil
}
