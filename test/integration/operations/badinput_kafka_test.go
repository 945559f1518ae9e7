package operations

import (
	"io"
	nethttp "net/http"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"

	"walrelay/test/harness"
	"walrelay/test/integration/fixture"
)

// While the broker is unreachable, the relay warns once and is not ready. It then catches up.
func TestBrokerUnreachable(t *testing.T) {
	t.Parallel()
	f := newFixture(t, harness.Postgres(t), harness.OwnKafka(t, harness.ViaProxy()))
	f.Kafka.Proxy.Refuse()
	r := launch(t, f.Environ())
	r.await(t, "kafka unreachable", 1)
	r.await(t, "msg=streaming", 1)
	f.DB.Exec(t, insertRow)

	started := regexp.MustCompile(`http=(\S+)`).FindStringSubmatch(r.Log())
	code, text := get(t, "http://"+started[1]+"/readyz")
	if code != nethttp.StatusServiceUnavailable {
		t.Errorf("/readyz: %d, want 503", code)
	}

	t.Logf("/readyz: %d %s", code, text)
	fixture.Contains(t, text, "kafka at "+f.Kafka.Brokers()+" cannot be reached", "check KAFKA_BROKERS")
	time.Sleep(3 * time.Second) // allow several retries, which must not log again
	if n := strings.Count(r.Log(), "level=WARN"); n != 1 {
		t.Errorf("%d warnings while the broker is unavailable, want 1", n)
	}
	remains(t, f, unmarked, 1, "pgoutput")

	f.Kafka.Proxy.Resume()
	f.Events(t, 1)
	f.Settled(t)
	r.await(t, "kafka reachable again", 1)
	fixture.Await(t, "/readyz to be 200", func() bool {
		code, _ := get(t, "http://"+started[1]+"/readyz")
		return code == nethttp.StatusOK
	})
	r.Stop(t)
}

func get(t *testing.T, url string) (int, string) {
	t.Helper()
	client := &nethttp.Client{Transport: &nethttp.Transport{DisableKeepAlives: true}, Timeout: fixture.Limit}
	res, err := client.Get(url)
	if err != nil {
		t.Fatal(err)
	}
	defer res.Body.Close()

	text, err := io.ReadAll(res.Body)
	if err != nil {
		t.Fatal(err)
	}
	return res.StatusCode, string(text)
}

// If a topic is missing and creation is disabled, the relay waits, then halts and reports the
// event.
func TestTopicMissing(t *testing.T) {
	t.Parallel()
	f := newFixture(t, harness.Postgres(t), harness.Kafka(t))
	f.Setenv("KAFKA_TOPIC_CREATE", "false")
	f.Setenv("KAFKA_UNKNOWN_TOPIC_WAIT", "2s")
	f.Setenv("RELAY_ON_POISON", "halt")
	topic := f.Service + ".order.created"
	r := launch(t, f.Environ())
	r.await(t, "msg=streaming", 1)

	f.DB.Exec(t, insertRow)
	id := f.DB.Text(t, "SELECT event_id FROM outbox")
	r.await(t, `msg="topic cannot be written to"`, 1)
	fixture.Contains(t, r.message(t, 1), "event "+id, `topic "`+topic+`"`, "UNKNOWN_TOPIC_OR_PARTITION",
		"kafka-topics.sh --bootstrap-server "+f.Kafka.Brokers()+" --create --topic "+topic, "KAFKA_TOPIC_CREATE=true")
	remains(t, f, unmarked, 1, "pgoutput")

	createTopic(t, f, topic)
	r = launch(t, f.Environ())
	f.Events(t, 1)
	f.Settled(t)
	r.Stop(t)
}

// Publishing resumes automatically if the topic is created within the wait.
func TestTopicCreatedInTime(t *testing.T) {
	t.Parallel()
	f := newFixture(t, harness.Postgres(t), harness.Kafka(t))
	f.Setenv("KAFKA_TOPIC_CREATE", "false")
	r := launch(t, f.Environ())
	r.await(t, "msg=streaming", 1)

	f.DB.Exec(t, insertRow)
	r.await(t, `msg="topic cannot be written to"`, 1)
	createTopic(t, f, f.Service+".order.created")
	f.Events(t, 1)
	f.Settled(t)
	r.await(t, `msg="topic can be written to again"`, 1)
	r.Stop(t)
}

func createTopic(t *testing.T, f *fixture.Fixture, topic string) {
	t.Helper()
	admin := kadm.NewClient(f.Kafka.Client(t))
	if _, err := admin.CreateTopic(fixture.Within(t, fixture.Limit), 1, 1, nil, topic); err != nil {
		t.Fatal(err)
	}
}

// With RELAY_ON_POISON=halt the relay exits at an unpublishable row and identifies it. Marking the
// row as published discards it, and later rows follow.
func TestPoisonRow(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		insert string
		want   []string
	}{
		"unroutable topic": {
			`INSERT INTO outbox (aggregate_type, aggregate_id, event_type, topic) VALUES ('Order', '42', 'OrderCreated', 'not a topic')`,
			[]string{"unroutable", `"not a topic"`},
		},
		"empty event type": {
			`INSERT INTO outbox (aggregate_type, aggregate_id, event_type) VALUES ('Order', '42', '')`,
			[]string{"unroutable", "event"},
		},
		"too large": {
			`INSERT INTO outbox (aggregate_type, aggregate_id, event_type, payload) VALUES ('Order', '42', 'OrderCreated', to_jsonb(repeat('x', 1100000)))`,
			[]string{"KAFKA_MAX_MESSAGE_BYTES"},
		},
	} {
		t.Run(strings.ReplaceAll(name, " ", "-"), func(t *testing.T) {
			t.Parallel()
			f := newFixture(t, harness.Postgres(t), harness.Kafka(t))
			f.Setenv("RELAY_ON_POISON", "halt")
			r := launch(t, f.Environ())
			r.await(t, "msg=streaming", 1)

			f.DB.Exec(t, insertRow)
			f.DB.Exec(t, c.insert)
			f.DB.Exec(t, insertRow)
			message := r.message(t, 1)
			id := f.DB.Text(t, "SELECT event_id FROM outbox ORDER BY id OFFSET 1 LIMIT 1")
			fixture.Contains(t, message, "event "+id, "row 2")
			fixture.Contains(t, message, c.want...)

			discard := regexp.MustCompile(`UPDATE "public"\."outbox" SET "published_at" = now\(\) WHERE "id" = 2`).FindString(message)
			if discard == "" {
				t.Errorf("no statement to discard the event in: %s", message)
			}
			if got := f.DB.Text(t, "SELECT published_at IS NULL FROM outbox WHERE id = 2"); got != "t" {
				t.Error("the poison row is marked")
			}

			// A restart halts at the same event.
			fixture.Contains(t, launch(t, f.Environ()).message(t, 1), "event "+id)

			if discard == "" {
				return
			}

			f.DB.Exec(t, discard)
			r = launch(t, f.Environ())
			f.Events(t, 2)
			f.Settled(t)
			r.await(t, `msg="event discarded`, 1)
			fixture.Contains(t, r.Log(), id)
			r.Stop(t)
			if n := strings.Count(r.Log(), "level=WARN"); n != 1 {
				t.Errorf("%d warnings about the discarded event, want 1", n)
			}
		})
	}
}
