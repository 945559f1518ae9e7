package deadletter

import (
	"strings"
	"testing"

	"github.com/twmb/franz-go/pkg/kadm"

	"walrelay/test/harness/oracle"
	"walrelay/test/integration/fixture"
)

// to returns an event with an explicit topic.
func to(f *fixture.Fixture, topic, key string) oracle.Event {
	e := event(key)
	e.Topic = f.Service + "." + topic
	return e
}

func createTopic(t *testing.T, f *fixture.Fixture, topic string) {
	t.Helper()
	if _, err := kadm.NewClient(f.Kafka.Client(t)).CreateTopic(fixture.Within(t, fixture.Limit), 3, 1, nil, f.Service+"."+topic); err != nil {
		t.Fatal(err)
	}
}

// A missing topic delays only its own events, which are published in order once it exists.
func TestMissingTopicDoesNotBlockOthers(t *testing.T) {
	atLeastOnce(t, func(t *testing.T, f *fixture.Fixture) {
		createTopic(t, f, "there")
		w := f.Writer(t)
		r := f.Relay(t).Ready(t)

		const rounds = 50
		for range rounds {
			commit(t, w, to(f, "missing", "a"), to(f, "there", "a"), to(f, "missing", "b"), to(f, "there", "b"))
		}
		f.Events(t, 2*rounds)
		r.Await(t, "topic cannot be written to")

		createTopic(t, f, "missing")
		commit(t, w, to(f, "missing", "a"), to(f, "there", "a"))
		f.Settled(t)
		r.Stop(t)
		if v := f.Verify(t, w.Committed()); v.Duplicates > 0 {
			t.Errorf("%d events were published twice", v.Duplicates)
		}
	}, fixture.Set("KAFKA_TOPIC_CREATE", "false"), fixture.Set("KAFKA_UNKNOWN_TOPIC_WAIT", "1h"))
}

// Shutdown does not wait for a missing topic. The next relay publishes its events.
func TestStopWhileATopicIsMissing(t *testing.T) {
	atLeastOnce(t, func(t *testing.T, f *fixture.Fixture) {
		createTopic(t, f, "there")
		w := f.Writer(t)
		r := f.Relay(t).Ready(t)
		commit(t, w, to(f, "there", "a"), to(f, "missing", "a"), to(f, "there", "a"), to(f, "missing", "a"), to(f, "there", "a"))
		f.Events(t, 3)
		r.Await(t, "topic cannot be written to")
		r.Stop(t) // must not wait for either timeout
		createTopic(t, f, "missing")
		r = f.Relay(t).Ready(t)
		f.Settled(t)
		r.Stop(t)
		f.Verify(t, w.Committed())
	}, fixture.Set("KAFKA_TOPIC_CREATE", "false"), fixture.Set("KAFKA_UNKNOWN_TOPIC_WAIT", "1h"), fixture.Set("RELAY_SHUTDOWN_TIMEOUT", "20s"))
}

// After KAFKA_UNKNOWN_TOPIC_WAIT, the waiting events are dead-lettered in order. They are published
// without a request once the topic exists.
func TestMissingTopicTimesOut(t *testing.T) {
	each(t, func(t *testing.T, f *fixture.Fixture) {
		createTopic(t, f, "there")
		w := f.Writer(t)
		r := f.Relay(t).Ready(t)
		commit(t, w, to(f, "missing", "a"), to(f, "there", "b"), to(f, "missing", "a"), to(f, "missing", "c"))
		f.Events(t, 1)
		awaitDeadLetters(t, f, "a poison", "a behind", "c poison")

		commit(t, w, to(f, "there", "b"), to(f, "there", "a"))
		f.Events(t, 3) // key a is not blocked on the other topic
		awaitDeadLetters(t, f, "a poison", "a behind", "c poison")
		f.Settled(t)
		createTopic(t, f, "missing")
		awaitDeadLetters(t, f)
		r.Stop(t)
		f.Verify(t, w.Committed())
	}, fixture.Set("KAFKA_TOPIC_CREATE", "false"), fixture.Set("KAFKA_UNKNOWN_TOPIC_WAIT", "2s"))
}

// A poison row must not block its key while an earlier row waits for its topic, or the earlier row
// would be queued after it.
func TestPoisonAfterMissingTopic(t *testing.T) {
	atLeastOnce(t, func(t *testing.T, f *fixture.Fixture) {
		createTopic(t, f, "there")
		w := f.Writer(t)
		r := f.Relay(t).Ready(t)
		huge := to(f, "missing", "a")
		huge.Payload = `"` + strings.Repeat("x", 4_200_000) + `"`
		commit(t, w, to(f, "missing", "a"), huge, to(f, "missing", "a"))

		for n := range 3 { // force several polls
			commit(t, w, to(f, "there", "b"))
			f.Events(t, n+1)
		}

		createTopic(t, f, "missing")
		awaitDeadLetters(t, f, "a poison", "a behind")
		sendRequest(t, f, "discard", "letter_reason = 'poison'")
		awaitDeadLetters(t, f)
		r.Stop(t)
		if v := f.Verify(t, without(w.Committed(), 1)); v.Duplicates > 0 {
			t.Errorf("%d events were published twice", v.Duplicates)
		}
	}, fixture.Set("KAFKA_TOPIC_CREATE", "false"), fixture.Set("KAFKA_UNKNOWN_TOPIC_WAIT", "1h"))
}

// The next leader also publishes the dead letters of a topic that appears, and no others.
func TestTopicAppearsAfterARestart(t *testing.T) {
	t.Parallel()
	f := fixture.New(t, fixture.Set("KAFKA_TOPIC_CREATE", "false"), fixture.Set("KAFKA_UNKNOWN_TOPIC_WAIT", "0s"))
	f.UseRelayRole(t)
	w := f.Writer(t)
	r := f.Relay(t).Ready(t)
	commit(t, w, to(f, "late", "a"), to(f, "never", "b"), to(f, "late", "a"), poison("c"))
	awaitDeadLetters(t, f, "a poison", "b poison", "a behind", "c poison")
	r.Stop(t)
	r = f.Relay(t).Ready(t)
	r.Await(t, "topic cannot be written to")

	createTopic(t, f, "late")
	awaitDeadLetters(t, f, "b poison", "c poison")
	if n := r.Reconnects(t); n != 1 {
		t.Errorf("%d sessions were restarted, want 1", n)
	}
	r.Stop(t)
	f.Verify(t, without(w.Committed(), 1, 3))
}

// The check for a missing topic creates it, so it must omit a topic that has left ROUTER_TOPIC_ALLOW.
func TestUnlistedTopicIsNotCreatedForItsDeadLetters(t *testing.T) {
	t.Parallel()
	f := fixture.New(t, fixture.Set("KAFKA_TOPIC_CREATE", "false"), fixture.Set("KAFKA_UNKNOWN_TOPIC_WAIT", "0s"))
	r := f.Relay(t).Ready(t)
	f.DB.Exec(t, "INSERT INTO outbox (aggregate_type, aggregate_id, event_type) VALUES ('Oder', 'a', 'Created'), ('Order', 'b', 'Created')")
	awaitDeadLetters(t, f, "a poison", "b poison")
	r.Stop(t)

	f.Setenv("KAFKA_TOPIC_CREATE", "true")
	f.Setenv("ROUTER_TOPIC_ALLOW", f.Service+".order.*")
	r = f.Relay(t).Ready(t)
	awaitDeadLetters(t, f, "a poison")
	r.Stop(t)

	topics, err := kadm.NewClient(f.Kafka.Client(t)).ListTopics(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	if unlisted := f.Service + ".oder.created"; topics.Has(unlisted) {
		t.Errorf("the relay has created %s", unlisted)
	}
}

// With this scope, later events would overtake those that became dead letters without their wait.
func TestLateTopicKeepsItsWaitWithRowScope(t *testing.T) {
	t.Parallel()
	f := fixture.New(t, fixture.Set("KAFKA_TOPIC_CREATE", "false"), fixture.Set("KAFKA_UNKNOWN_TOPIC_WAIT", "3s"), fixture.Set("RELAY_POISON_SCOPE", "row"))
	w := f.Writer(t)
	r := f.Relay(t).Ready(t)
	commit(t, w, to(f, "first", "a"), to(f, "second", "b"))
	awaitDeadLetters(t, f, "a poison", "b poison")

	commit(t, w, to(f, "late", "c"))
	r.Await(t, "wait=3s topic="+f.Service+".late")
}

// A batch is deferred after 5 s. No further commit notifies the relay, so it must not wait for the next regular poll.
func TestExactlyOncePollsAgainForALateTopic(t *testing.T) {
	t.Parallel()
	f := fixture.New(t, fixture.Set("RELAY_MODE", "polling"), fixture.Set("RELAY_DELIVERY", "exactly-once"), fixture.Set("POLLING_INTERVAL", "1m"))
	f.Relay(t).Ready(t).Stop(t) // creates the checkpoint topic
	f.Setenv("KAFKA_TOPIC_CREATE", "false")
	f.Setenv("KAFKA_UNKNOWN_TOPIC_WAIT", "1h")
	commit(t, f.Writer(t), to(f, "late", "a"))
	r := f.Relay(t)
	r.Await(t, "topic cannot be written to")

	polls := r.Metric(t, "walrelay_polls_total")
	fixture.Await(t, "the relay has polled twice more", func() bool { return r.Metric(t, "walrelay_polls_total") >= polls+2 })
	createTopic(t, f, "late")
	f.Events(t, 1)
}

// The same holds for a retry that exceeds one batch, and so runs in the background.
func TestExactlyOnceRetriesAgainForALateTopic(t *testing.T) {
	t.Parallel()
	f := fixture.New(t, fixture.Set("RELAY_MODE", "polling"), fixture.Set("RELAY_DELIVERY", "exactly-once"), fixture.Set("POLLING_INTERVAL", "1m"),
		fixture.Set("POLLING_BATCH_ROWS", "2"))
	commit(t, f.Writer(t), poison("a"), poison("b"), poison("c"))
	r := f.Relay(t).Ready(t)
	awaitDeadLetters(t, f, "a poison", "b poison", "c poison")
	r.Stop(t)

	f.Setenv("KAFKA_TOPIC_CREATE", "false")
	f.Setenv("KAFKA_UNKNOWN_TOPIC_WAIT", "1h")
	f.DB.Exec(t, "UPDATE outbox_dead_letter SET letter_request = 'retry', topic = '"+f.Service+".late'")
	r = f.Relay(t)
	r.Await(t, "publishing dead letters in the background")
	r.Await(t, "topic cannot be written to")

	// Each cycle has a poll of the outbox, and one of the dead letters.
	polls := r.Metric(t, "walrelay_polls_total")
	fixture.Await(t, "the relay has run two more cycles", func() bool { return r.Metric(t, "walrelay_polls_total") >= polls+4 })
	createTopic(t, f, "late")
	f.Events(t, 3)
}
