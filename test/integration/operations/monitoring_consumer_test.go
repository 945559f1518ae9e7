package operations

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/http/httptest"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	metrics "github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promhttp"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"walrelay/inbox"
	"walrelay/internal/localdev"
	"walrelay/migrations"
	"walrelay/outbox"
	"walrelay/test/harness"
)

func usesConsumerMetrics(expr string) bool { return strings.Contains(expr, "walrelay_inbox_") }

// TestConsumerIncidents fails if some rule or dashboard query for the Go consumer has shown no incident.
// As a parallel test, it does not run concurrently with TestIncidents, and so adds nothing to that load.
func TestConsumerIncidents(t *testing.T) {
	if testing.Short() {
		t.Skip("needs servers: not with -short")
	}
	t.Parallel()

	rules := scaledRules(t)
	w := &world{prometheus: startPrometheus(t, rules), queries: readDashboard(t)}
	in := &consumerIncident{incident: &incident{t: t, world: w, server: harness.Postgres(t), job: "billing"}}
	in.startBroker()

	in.missesEvents()
	in.handlerFails()
	in.handlerHangs()
	in.databaseRefuses()

	// None of this has raised an alert of the relay for the consumer's job.
	in.expect(`count_over_time(ALERTS{job="$job",alertname!~"Inbox.*"}[1h])`, empty)
	w.checkCoverage(t, rules, usesConsumerMetrics)
}

// consumerIncident is a Go consumer with its own broker and Prometheus job.
type consumerIncident struct {
	*incident
	client *kgo.Client
	db     *harness.Database
	addr   string // of the metrics
	stop   func()
	hang   sync.Mutex // the handler waits for it
}

func (in *consumerIncident) startBroker() {
	in.broker = harness.FakeKafka(in.t, localdev.BrokerOptions{Partitions: 1})
	if err := in.broker.Cluster().CreateTopic(topic, 1, nil); err != nil {
		in.t.Fatal(err)
	}

	client, err := kgo.NewClient(kgo.SeedBrokers(in.broker.Addr()))
	if err != nil {
		in.t.Fatal(err)
	}
	in.t.Cleanup(client.Close)
	in.client = client
}

// startConsumer runs the consumer with a new database and new metrics.
func (in *consumerIncident) startConsumer() {
	t := in.t
	install, err := migrations.Inbox(outbox.Table{Schema: "public", Name: "inbox"})
	if err != nil {
		t.Fatal(err)
	}
	in.db = in.server.Database(t)
	in.db.Exec(t, install)

	pool, err := pgxpool.New(t.Context(), in.db.URL())
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(pool.Close)
	claims, err := inbox.New(pool, inbox.Config{Consumer: "billing"})
	if err != nil {
		t.Fatal(err)
	}

	registry := metrics.NewRegistry()
	server := httptest.NewServer(promhttp.HandlerFor(registry, promhttp.HandlerOpts{}))
	in.addr = server.Listener.Addr().String()

	consumer := inbox.Consumer[pgx.Tx]{Inbox: claims, Handle: in.handle, Registry: registry, Log: slog.New(slog.NewTextHandler(t.Output(), nil))}
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan error, 1)
	go func() { done <- consumer.Run(ctx, kgo.SeedBrokers(in.broker.Addr()), kgo.ConsumeTopics(topic)) }()

	in.stop = sync.OnceFunc(func() {
		server.Close()
		cancel()
		if err := <-done; err != nil {
			t.Error(err)
		}
	})
	t.Cleanup(in.stop)
}

func (in *consumerIncident) handle(_ context.Context, _ pgx.Tx, e inbox.Event) error {
	in.hang.Lock()
	defer in.hang.Unlock()

	if e.ID == "poison" {
		return inbox.Permanent(errors.New("no such customer"))
	}
	return nil
}

// produce writes an event that was created a minute ago, and returns its offset.
func (in *consumerIncident) produce(id string) int64 {
	record := &kgo.Record{Topic: topic, Key: []byte(id), Value: []byte("{}"), Headers: []kgo.RecordHeader{
		{Key: "event_id", Value: []byte(id)},
		{Key: "event_type", Value: []byte("Created")},
		{Key: "created_at", Value: []byte(time.Now().Add(-time.Minute).Format(time.RFC3339))},
	}}
	if err := in.client.ProduceSync(in.t.Context(), record).FirstErr(); err != nil {
		in.t.Fatal(err)
	}
	return record.Offset
}

func (in *consumerIncident) handles(id string) {
	in.produce(id)
	in.await(func() (bool, string) {
		return in.db.Text(in.t, fmt.Sprintf("SELECT count(*) FROM inbox WHERE event_id = '%s'", id)) == "1", id + " is not handled"
	})
}

// missesEvents is a stop during which Kafka deletes a record and the database is lost. Both are counted before the first scrape.
func (in *consumerIncident) missesEvents() {
	in.startConsumer()
	in.handles("lost")
	in.stop()

	deleted := kadm.Offsets{}
	deleted.AddOffset(topic, 0, in.produce("deleted")+1, -1)
	responses, err := kadm.NewClient(in.client).DeleteRecords(in.t.Context(), deleted)
	if err := errors.Join(err, responses.Error()); err != nil {
		in.t.Fatal(err)
	}

	in.startConsumer()
	in.handles("first")
	in.prometheus.scrape(in.t, in.job, "a", in.addr)
	in.fires("InboxEventsSkipped critical")
	in.expect(`count(ALERTS{alertname="InboxEventsSkipped"})`, is(2))
	in.shows("graph Skipped records and rewinds A", is(1))
	in.shows("graph Skipped records and rewinds B", is(1))

	in.shows("variable consumer", is(1))
	in.shows("variable job", empty)
	in.shows("variable pipeline", empty)
}

// handlerFails also has a new event and a duplicate.
func (in *consumerIncident) handlerFails() {
	in.produce("first")
	in.produce("poison")
	in.handles("second")
	in.db.Exec(in.t, "UPDATE inbox_dead_letter SET set_aside_at = set_aside_at - interval '10 minutes'")

	for _, query := range []string{"Consumed events per second A", "Consumed events per second B", "Consumed events per second C", "Consumer latency B"} {
		in.shows("graph "+query, above(0))
	}
	in.shows("graph Consumer latency A", above(60))
	in.fires("InboxFailedEventsWait warning")
	in.shows("graph Failed events A", is(1))
	in.shows("graph Consumer waiting time A", above(600))
	in.shows("graph Consumer readiness A", is(1))
}

// handlerHangs is too short to affect readiness, which takes a minute.
func (in *consumerIncident) handlerHangs() {
	in.hang.Lock()
	defer in.hang.Unlock()

	in.produce("slow")
	in.shows("graph Consumer waiting time B", above(1))
}

func (in *consumerIncident) databaseRefuses() {
	admin := &harness.Database{Server: in.server, Name: "postgres"}
	admin.Exec(in.t, "ALTER DATABASE "+in.db.Name+" ALLOW_CONNECTIONS false")
	admin.Exec(in.t, "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE datname = '"+in.db.Name+"'")
	in.fires("InboxConsumerStalled critical")
	in.shows("graph Consumer readiness A", is(0))

	admin.Exec(in.t, "ALTER DATABASE "+in.db.Name+" ALLOW_CONNECTIONS true")
	in.expect(`ALERTS{alertname="InboxConsumerStalled"}`, empty)
}
