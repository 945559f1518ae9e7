package relay

import (
	"context"
	"maps"
	"slices"
	"time"

	"github.com/jackc/pgx/v5"

	"walrelay/delivery"
	"walrelay/postgres/deadletter"
	"walrelay/router"
	"walrelay/sink"
	"walrelay/sink/topicdelay"
)

const (
	topicCheckInterval = 2 * time.Second

	// awaitedBackoff is the multiple of its duration after which the query for the awaited topics may run again. It reads all poison rows.
	awaitedBackoff = 20

	// Bounds of the exponential backoff between retries of one topic. It matters only if Kafka
	// describes a topic as writable and still rejects its records: every retry restarts the session.
	minTopicRetryDelay = 30 * time.Second
	maxTopicRetryDelay = 15 * time.Minute
)

// topicMonitor requests a retry of the dead letters that wait for a missing topic or ACL, once it
// appears. It runs on the leader, and does no I/O unless there are dead letters.
type topicMonitor struct {
	deps     *delivery.Deps
	activity *activity
	sink     *sink.Producer
	routes   *router.Router
	queries  queries
	patient  queries // for a request, which notifies, so that its commit may have to wait for those of the application

	awaited  []string      // topics with such dead letters
	readAt   deadLetterKey // when awaited was last known to be complete
	nextRead time.Time
	retries  map[string]topicRetry
}

// deadLetterKey changes whenever the leader may have added or retried poison rows.
type deadLetterKey struct {
	session time.Time
	poison  float64
}

// topicRetry is the last retry of a topic, and the delay before the next.
type topicRetry struct {
	at    time.Time
	delay time.Duration
}

func (t *topicMonitor) tick(ctx context.Context) {
	if !t.activity.isLeader() || t.deps.DeadLetters.Rows() == 0 {
		return
	}

	if err := t.check(ctx); err != nil { // the sink and the session report connection failures
		t.deps.Log.Debug("could not check the topics of dead letters", "error", err)
	}
}

func (t *topicMonitor) check(ctx context.Context) error {
	if err := t.readAwaited(ctx); err != nil {
		return err
	}

	writable, err := t.sink.WritableTopics(ctx, t.awaited)
	if err != nil {
		return err
	}

	maps.DeleteFunc(t.retries, func(_ string, r topicRetry) bool { return time.Since(r.at) > 2*maxTopicRetryDelay })
	writable = slices.DeleteFunc(writable, func(topic string) bool { return time.Since(t.retries[topic].at) < t.retries[topic].delay })
	if len(writable) == 0 {
		return nil
	}

	return t.patient.withConn(ctx, func(conn *pgx.Conn) error { return t.retry(ctx, conn, writable) })
}

// readAwaited updates awaited if it may be outdated.
func (t *topicMonitor) readAwaited(ctx context.Context) error {
	key := deadLetterKey{t.activity.phaseSince(), t.deps.DeadLetters.PoisonTotal()}
	if key == t.readAt || time.Now().Before(t.nextRead) {
		return nil
	}

	_, unwritten := t.deps.DeadLetters.Buffer.Counts()
	err := t.queries.withConn(ctx, func(conn *pgx.Conn) (err error) {
		began := time.Now()
		t.awaited, err = deadletter.For(t.deps.Outbox).AwaitedTopics(ctx, conn)
		t.nextRead = began.Add(min(awaitedBackoff*time.Since(began), minTopicRetryDelay))
		return err
	})

	// Checking a topic can create it, and a dead letter may be older than ROUTER_TOPIC_ALLOW.
	t.awaited = slices.DeleteFunc(t.awaited, func(topic string) bool { return !t.routes.Allows(topic) })
	if err == nil && unwritten == 0 {
		t.readAt = key
	}

	return err
}

func (t *topicMonitor) retry(ctx context.Context, conn *pgx.Conn, topics []string) error {
	rows, err := deadletter.For(t.deps.Outbox).RetryTopics(ctx, conn, topics)
	if err != nil {
		return err
	}

	t.readAt = deadLetterKey{}
	if rows == 0 {
		return nil
	}

	for _, topic := range topics {
		t.retries[topic] = topicRetry{time.Now(), min(max(2*t.retries[topic].delay, minTopicRetryDelay), maxTopicRetryDelay)}
	}

	t.deps.Log.Info("retrying dead letters because their topics are writable", "topics", topicdelay.First(topics), "topic_count", len(topics), "rows", rows)
	return nil
}

// watchDeadLetters returns a function that reports whether dead letters may have been written since
// its last call. Every new session counts, even without open dead letters: those that it has just
// published or discarded may have no copy yet.
func watchDeadLetters(a *activity, deadLetters *delivery.DeadLetters) func() bool {
	type state struct {
		session time.Time
		rows    int
	}
	var seen state
	return func() bool {
		now := state{a.phaseSince(), deadLetters.Rows()}
		changed := now != seen
		if _, unwritten := deadLetters.Buffer.Counts(); unwritten == 0 {
			seen = now
		}
		return changed
	}
}
