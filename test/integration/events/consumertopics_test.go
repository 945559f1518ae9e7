package events

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"regexp"
	"strings"
	"sync"
	"testing"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"walrelay/inbox"
	"walrelay/migrations"
	"walrelay/outbox"
	"walrelay/test/integration/fixture"
)

// topicMove is a consumer that changes from one topic to another. It must handle each event once, and each key in order.
type topicMove struct {
	*fixture.Fixture
	role    fixture.Role
	written int
}

func newTopicMove(t *testing.T, opts ...fixture.Option) *topicMove {
	t.Helper()
	m := &topicMove{Fixture: fixture.New(t, append(opts, fixture.Set("KAFKA_TOPIC_PARTITIONS", "1"))...)}
	m.Setenv("ROUTER_TOPIC", m.Service+".order")
	sql, err := migrations.Inbox(outbox.Table{Schema: "public", Name: "inbox"})
	if err != nil {
		t.Fatal(err)
	}

	m.DB.Exec(t, sql)
	m.role = fixture.InboxRole(t, m.DB, "billing")
	m.DB.Exec(t, `CREATE TABLE handled (at bigint GENERATED ALWAYS AS IDENTITY, key text, n integer); GRANT INSERT ON handled TO `+m.role.Name)
	return m
}

// write publishes the next number for the keys a and b.
func (m *topicMove) write(t *testing.T) {
	t.Helper()
	m.written++
	m.DB.Exec(t, fmt.Sprintf(`INSERT INTO outbox (aggregate_type, aggregate_id, event_type, payload)
		SELECT 'Order', key, 'OrderChanged', '%d' FROM unnest(array['a', 'b']) key`, m.written))
	m.Settled(t)
}

// consume runs the consumer until stop is called. Its handler fails for the key failing.
func (m *topicMove) consume(t *testing.T, failing string, topics ...string) (stop func()) {
	t.Helper()
	pool, err := pgxpool.New(t.Context(), m.role.URL)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(pool.Close)

	events, err := inbox.New(pool, inbox.Config{Consumer: "billing"})
	if err != nil {
		t.Fatal(err)
	}

	consumer := inbox.Consumer[pgx.Tx]{Inbox: events, Log: slog.New(slog.DiscardHandler), Handle: func(ctx context.Context, tx pgx.Tx, e inbox.Event) error {
		if string(e.Key) == failing {
			return inbox.Permanent(errors.New("a bug"))
		}
		_, err := tx.Exec(ctx, "INSERT INTO handled (key, n) VALUES ($1, $2::text::integer)", string(e.Key), string(e.Payload))
		return err
	}}

	ctx, cancel := context.WithCancel(t.Context())
	var running sync.WaitGroup
	running.Go(func() {
		if err := consumer.Run(ctx, kgo.SeedBrokers(m.Kafka.Brokers()), kgo.ConsumerGroup(m.Service), kgo.ConsumeTopics(topics...)); err != nil {
			t.Error(err)
		}
	})

	stop = func() {
		cancel()
		running.Wait()
	}
	t.Cleanup(stop)
	return stop
}

func (m *topicMove) awaitHandled(t *testing.T, want string) {
	t.Helper()
	m.DB.Eventually(fixture.Within(t, fixture.Limit), t, want, `SELECT string_agg(key || n, ' ' ORDER BY key, at) FROM handled`)
}

// hasFailedEvents runs walrelay inbox with the consumer's role.
func (m *topicMove) hasFailedEvents(t *testing.T, args ...string) bool {
	t.Helper()
	list := fixture.Command(t, []string{"DATABASE_URL=" + m.role.URL}, append(args, "--json")...)
	if code := list.Code(t); code != 0 {
		t.Fatalf("exit code %d", code)
	}
	return list.Log() != ""
}

func TestNewConsumerReadsTheHistory(t *testing.T) {
	t.Parallel()
	for name, eventID := range map[string]string{"UUIDs": "event_id", "row ids": "id"} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			m := newTopicMove(t)
			m.Setenv("OUTBOX_COLUMN_EVENT_ID", eventID)
			live := m.Service + ".order"
			history := live + ".history"

			_, section, _ := strings.Cut(fixture.ConsumersPage(t), "\n## A new consumer that needs the history\n")
			commands := regexp.MustCompile(`(?m)^   walrelay (.*)$`).FindAllStringSubmatch(strings.ReplaceAll(section, "shop.order", live), -1)
			if len(commands) != 2 {
				t.Fatalf("the procedure has the commands %q, want a replay and a list", commands)
			}
			replay := strings.Fields(commands[0][1])
			list := strings.Fields(commands[1][1])

			// Only the outbox has the events 1, both have 2, and only the live topic has 3 and 4.
			m.Relay(t).Ready(t)
			m.write(t)
			m.write(t)
			var expired kadm.Offsets
			expired.AddOffset(live, 0, 2, -1)
			deleted, err := kadm.NewClient(m.Kafka.Client(t)).DeleteRecords(t.Context(), expired)
			if err := errors.Join(err, deleted.Error()); err != nil {
				t.Fatal(err)
			}

			m.Walrelay(t, 0, replay...)
			m.write(t)

			stop := m.consume(t, "a", history)
			m.awaitHandled(t, "b1 b2")
			if !m.hasFailedEvents(t, list...) {
				t.Fatal("the procedure lets live events overtake the failed ones")
			}
			stop()

			stop = m.consume(t, "", history)
			fixture.Await(t, "an empty list", func() bool { return !m.hasFailedEvents(t, list...) })
			stop()

			m.consume(t, "", live)
			m.write(t)
			m.awaitHandled(t, "a1 a2 a3 a4 b1 b2 b3 b4")
		})
	}
}

func TestRenamingATopicBeginsWithTheFailedEvents(t *testing.T) {
	t.Parallel()
	page, err := os.ReadFile("../../../docs/operate/changing-settings.md")
	if err != nil {
		t.Fatal(err)
	}

	firstStep := regexp.MustCompile("## Rename topics\n\n1\\. [^`]*`walrelay (inbox list)`").FindSubmatch(page)
	if firstStep == nil {
		t.Fatal("the first step does not list the failed events")
	}
	list := strings.Fields(string(firstStep[1]))

	m := newTopicMove(t)
	old := m.Service + ".order"
	renamed := m.Service + ".renamed"
	relay := m.Relay(t).Ready(t)
	m.write(t)
	stop := m.consume(t, "a", old)
	m.awaitHandled(t, "b1")
	if !m.hasFailedEvents(t, list...) {
		t.Fatal("the steps let events of the new topic overtake the failed one")
	}
	stop()

	m.Kafka.CreateTopic(t, renamed, 1)
	m.consume(t, "", old, renamed)
	fixture.Await(t, "an empty list", func() bool { return !m.hasFailedEvents(t, list...) })

	relay.Stop(t)
	m.Setenv("ROUTER_TOPIC", renamed)
	m.Relay(t).Ready(t)
	m.write(t)
	m.awaitHandled(t, "a1 a2 b1 b2")
}
