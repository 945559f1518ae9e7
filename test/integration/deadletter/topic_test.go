package deadletter

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"walrelay/test/harness"
	"walrelay/test/integration/fixture"
)

// copies waits for n records of the dead-letter topic, and describes them in their order.
func copies(t *testing.T, f *fixture.Fixture, topic string, n int) []string {
	t.Helper()
	var found []string
	_, err := f.Consumer(t).Until(fixture.Within(t, fixture.Limit), func(all []*kgo.Record) bool {
		found = nil
		for _, r := range all {
			if r.Topic == topic {
				found = append(found, describe(r))
			}
		}
		return len(found) >= n
	})
	if err != nil {
		t.Fatalf("%d copies are wanted, there are %q: %v", n, found, err)
	}
	return found
}

func describe(r *kgo.Record) string {
	text := fmt.Sprintf("%s=%s", r.Key, r.Value)
	for _, name := range []string{"dead_letter_reason", "dead_letter_code", "dead_letter_topic", "dead_letter_value", "traceparent"} {
		if v, ok := harness.HeaderOf(r, name); ok {
			text += " " + v
		}
	}
	return text
}

func same(t *testing.T, got []string, want ...string) {
	t.Helper()
	if strings.Join(got, "\n") != strings.Join(want, "\n") {
		t.Errorf("the dead-letter topic has\n%s\nwant\n%s", strings.Join(got, "\n"), strings.Join(want, "\n"))
	}
}

// Dead letters are copied to the dead-letter topic with their payload and reason, and again after a
// failed retry. Rows of paused topics are not copied.
func TestDeadLetterTopic(t *testing.T) {
	each(t, func(t *testing.T, f *fixture.Fixture) {
		topic := f.Service + ".dead"
		f.Setenv("RELAY_DEAD_LETTER_TOPIC", topic)
		f.Setenv("KAFKA_TOPIC_PARTITIONS", "1")
		large := event("large")
		large.Payload = `"` + strings.Repeat("x", 1_100_000) + `"`
		r := f.Relay(t).Ready(t)
		w := f.Writer(t)
		f.DB.Exec(t, `INSERT INTO outbox (aggregate_type, aggregate_id, event_type, payload, headers, topic)
			VALUES ('Order', 'a', 'created', '{"b":  1.0, "a": "ü"}', '{"traceparent": "00-ab"}', 'not a topic')`)
		commit(t, w, event("a"), large, event("b"))
		to := " " + f.Service + ".order.created"
		want := []string{`a={"b":  1.0, "a": "ü"} poison unroutable` + to + " 00-ab", `a={} behind` + to, "large= poison too_large" + to + " omitted"}
		same(t, copies(t, f, topic, 3), want...)

		sendRequest(t, f, "retry", "letter_key = 'a'")
		want = append(want, want[0])
		same(t, copies(t, f, topic, 4), want...)

		f.Walrelay(t, 0, "pause", "--topic", f.Service+".order.created")
		commit(t, w, event("c"), poison("d"))
		want = append(want, "d={} poison unroutable"+to)
		same(t, copies(t, f, topic, 5), want...)
		awaitDeadLetters(t, f, "a poison", "a behind", "large poison", "c paused", "d poison")
		r.Stop(t)
		if n := written(t, f, topic); n != 5 {
			t.Errorf("the dead-letter topic has %d records, want 5", n)
		}
	}, fixture.Payload("json"))
}

// An unavailable dead-letter topic does not block events. The copies are made later, even after a
// restart.
func TestDeadLetterTopicIsMissing(t *testing.T) {
	atLeastOnce(t, func(t *testing.T, f *fixture.Fixture) {
		topic := f.Service + ".dead"
		f.Setenv("RELAY_DEAD_LETTER_TOPIC", topic)
		create := func(topic string) {
			if _, err := kadm.NewClient(f.Kafka.Client(t)).CreateTopic(t.Context(), 1, 1, nil, topic); err != nil {
				t.Fatal(err)
			}
		}

		create(f.Service + ".order.created")
		b := f.Binary(t).Ready(t)
		commit(t, f.Writer(t), event("b"), poison("a"), event("a"), event("b"))
		awaitDeadLetters(t, f, "a poison", "a behind")
		fixture.Await(t, "the relay reports that the topic is missing", func() bool { return strings.Contains(b.Log(), "cannot copy to the dead-letter topic") })
		f.Events(t, 2)
		b.Kill(t)

		locker := f.DB.Connect(t) // a locked dead letter must not be copied repeatedly
		if _, err := locker.Exec(t.Context(), "BEGIN; SELECT FROM outbox_dead_letter WHERE letter_reason = 'poison' FOR UPDATE"); err != nil {
			t.Fatal(err)
		}

		create(topic)
		r := f.Relay(t)
		blocked := "a={} behind " + f.Service + ".order.created"
		poison := "a={} poison unroutable " + f.Service + ".order.created"
		same(t, copies(t, f, topic, 1), blocked)
		time.Sleep(3 * time.Second) // several copy cycles
		if _, err := locker.Exec(t.Context(), "COMMIT"); err != nil {
			t.Fatal(err)
		}
		same(t, copies(t, f, topic, 2), blocked, poison)
		r.Stop(t)
	}, fixture.Set("KAFKA_TOPIC_CREATE", "false"))
}

// Compaction would reject the copies without a key, and never expire the others.
func TestDeadLetterTopicIsNotCompacted(t *testing.T) {
	t.Parallel()
	f := fixture.New(t, fixture.Set("KAFKA_TOPIC_CONFIG", "cleanup.policy=compact,retention.ms=3600000"))
	dead := f.Service + ".dead"
	events := f.Service + ".order.created"
	f.Setenv("RELAY_DEAD_LETTER_TOPIC", dead)
	r := f.Relay(t).Ready(t)
	commit(t, f.Writer(t), event("b"), poison("a"))
	copies(t, f, dead, 1)
	f.Events(t, 2)
	r.Stop(t)

	requireTopicConfig(t, f, dead, "cleanup.policy", "delete")
	requireTopicConfig(t, f, dead, "retention.ms", "3600000")
	requireTopicConfig(t, f, events, "cleanup.policy", "compact")

	// Doctor still compares the other settings, and the policy of other topics.
	f.Setenv("KAFKA_TOPIC_CONFIG", "cleanup.policy=compact,delete,retention.ms=7200000")
	fixture.Contains(t, fmt.Sprint(f.Doctor(t)), dead+" lacks retention.ms=7200000 (it has 3600000):", events+" lacks cleanup.policy=compact,delete")

	f.Setenv("RELAY_DEAD_LETTER_TOPIC", dead+"2")
	f.Setenv("KAFKA_TOPIC_CREATE", "false")
	fixture.Contains(t, fmt.Sprint(f.Doctor(t)), "--create --topic "+dead+"2 --config cleanup.policy=delete")
}

func TestExistingDeadLetterTopicKeepsItsPolicy(t *testing.T) {
	t.Parallel()
	f := fixture.New(t, fixture.Set("KAFKA_TOPIC_CONFIG", "cleanup.policy=compact"))
	dead := f.Service + ".dead"
	f.Setenv("RELAY_DEAD_LETTER_TOPIC", dead)
	compacted := map[string]*string{"cleanup.policy": kadm.StringPtr("compact")}
	if _, err := kadm.NewClient(f.Kafka.Client(t)).CreateTopic(t.Context(), 1, 1, compacted, dead); err != nil {
		t.Fatal(err)
	}

	f.Relay(t).Ready(t)
	commit(t, f.Writer(t), poison("a"))
	copies(t, f, dead, 1)

	requireTopicConfig(t, f, dead, "cleanup.policy", "compact")
	if findings := fmt.Sprint(f.Doctor(t)); strings.Contains(findings, "cleanup.policy") {
		t.Errorf("doctor objects to the policy: %s", findings)
	}
}

func requireTopicConfig(t *testing.T, f *fixture.Fixture, topic, name, want string) {
	t.Helper()
	described, err := kadm.NewClient(f.Kafka.Client(t)).DescribeTopicConfigs(t.Context(), topic)
	if err != nil {
		t.Fatal(err)
	}

	got := ""
	for _, c := range described[0].Configs {
		if c.Key == name {
			got = c.MaybeValue()
		}
	}
	if got != want {
		t.Errorf("%s has %s=%s, want %s", topic, name, got, want)
	}
}
