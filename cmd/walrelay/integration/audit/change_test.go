package audit

import (
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"walrelay/cmd/walrelay/internal/audit"
	"walrelay/test/integration/fixture"
)

func deleteTopic(t *testing.T, f *fixture.Fixture, topic string) {
	t.Helper()
	admin := kadm.NewClient(f.Kafka.Client(t, kgo.MetadataMinAge(10*time.Millisecond)))
	if _, err := admin.DeleteTopic(t.Context(), topic); err != nil {
		t.Fatal(err)
	}

	fixture.Await(t, "the topic is gone", func() bool {
		topics, err := admin.ListTopics(t.Context(), topic)
		return err == nil && !topics.Has(topic)
	})
}

func TestAuditAfterAChangeOfTopics(t *testing.T) {
	t.Parallel()
	f := newFixture(t, "ROUTER_TOPIC", "{service}.old")
	publish(t, f, insert(2, "'old'", "'{}'"))
	lose(t, f, "lost-old")

	// One row is pending during the change, so its mark and not its creation shows its topic.
	f.DB.Exec(t, insert(1, "'rollout'", "'{}'"))
	f.Setenv("ROUTER_TOPIC", "{service}.new")
	publish(t, f, insert(1, "'new'", "'{}'"))

	lost := f.DB.Text(t, "SELECT event_id FROM outbox WHERE aggregate_id = 'lost-old'")
	for _, topic := range []string{"{service}.old", "{service}.new"} {
		f.Setenv("ROUTER_TOPIC", topic)
		wantCounts(t, run(t, f, 1), audit.Counts{Rows: 5, Found: 4, Missing: 1})
		find(t, f, lost, audit.Missing)
	}
	if got := find(t, f, f.DB.Text(t, "SELECT event_id FROM outbox WHERE id = 1"), audit.OnKafka); got.Topic != f.Service+".old" {
		t.Errorf("the event is reported in topic %s", got.Topic)
	}

	// The old topic can be emptied or deleted, and a consumer that is still subscribed can create it again.
	for _, change := range []func(){
		func() { deleteRecords(t, f, f.Service+".old") },
		func() { deleteTopic(t, f, f.Service+".old") },
		func() { f.Kafka.CreateTopic(t, f.Service+".old", 3) },
	} {
		change()
		r := run(t, f, 0)
		wantCounts(t, r, audit.Counts{Rows: 5, Found: 2, Unknown: 3})
		fixture.Contains(t, strings.Join(r.Limits, "\n"), "3 events were not found, but may have been published with other topics")
	}
	run(t, f, 1, "--strict")
	find(t, f, lost, audit.Unverified)

	lose(t, f, "lost-new")
	f.DB.Exec(t, "UPDATE outbox SET created_at = now() - interval '10 minutes' WHERE aggregate_id = 'lost-new'")
	wantCounts(t, run(t, f, 1), audit.Counts{Rows: 6, Found: 2, Missing: 1, Unknown: 3})
}

// A worker has published two rows before the first relay started, whose topic was then corrected.
func TestRowsThatPrecedeAnEarlierTopicAreNotMissing(t *testing.T) {
	t.Parallel()
	f := newFixture(t, "ROUTER_TOPIC", "{service}.old")
	f.DB.Exec(t, insert(2, "n", "'{}'")+"UPDATE outbox SET created_at = now() - interval '1 minute', published_at = now()")
	publish(t, f, insert(1, "'a'", "'{}'"))
	f.Setenv("ROUTER_TOPIC", "{service}.new")
	publish(t, f, insert(1, "'a'", "'{}'"))

	wantCounts(t, run(t, f, 0), audit.Counts{Rows: 4, Found: 2, Unknown: 2})
	listEvents(t, f, "unverified unverified on_kafka on_kafka")
}

// The relay with the old settings has sent two events without marking them. The next has marked one, and sent the other again.
func TestAuditOfEventsInFlightDuringAChange(t *testing.T) {
	t.Parallel()
	f := newFixture(t, "ROUTER_TOPIC", "{service}.old")
	publish(t, f, insert(2, "n", "'{}'"))
	f.Setenv("ROUTER_TOPIC", "{service}.new")
	f.Setenv("ROUTER_FORMAT", "cloudevents-json")
	publish(t, f, insert(1, "'a'", "'{}'"))

	f.DB.Exec(t, "UPDATE outbox SET published_at = now() WHERE id <= 2")
	f.Walrelay(t, 0, "replay", "--from-id", "2", "--to-id", "2")
	wantCounts(t, run(t, f, 0, "--strict"), audit.Counts{Rows: 3, Found: 3})
}

// The row of a dead letter is marked when that is stored, so its mark does not show the settings of its retry.
func TestRetryBetweenTwoChangesIsNotMissing(t *testing.T) {
	t.Parallel()
	f := newFixture(t, "ROUTER_TOPIC", "{service}.first")
	publish(t, f, insert(1, "'a'", "'{}'"))
	command(t, f, "pause", "--topic", f.Service+".first", "--wait", "0s")
	publish(t, f, insert(1, "'paused'", "'{}'"))

	f.Setenv("ROUTER_TOPIC", "{service}.second")
	r := f.Relay(t).Ready(t)
	command(t, f, "resume", "--topic", f.Service+".first")
	f.DB.Eventually(fixture.Within(t, fixture.Limit), t, "1", "SELECT count(letter_done_at) FROM outbox_dead_letter")
	r.Stop(t)

	f.Setenv("ROUTER_TOPIC", "{service}.third")
	publish(t, f, insert(1, "'a'", "'{}'"))
	wantCounts(t, run(t, f, 0), audit.Counts{Rows: 3, Found: 3})
}

func TestAuditWithoutTheTopicColumn(t *testing.T) {
	t.Parallel()
	f := newFixture(t, "OUTBOX_COLUMN_TOPIC", "destination")
	f.DB.Exec(t, "ALTER TABLE outbox ADD destination text DEFAULT '"+f.Service+".chosen'")
	publish(t, f, insert(1, "'a'", "'{}'"))
	lose(t, f, "lost")

	f.Setenv("OUTBOX_COLUMN_TOPIC", "")
	r := run(t, f, 1)
	wantCounts(t, r, audit.Counts{Rows: 2, Found: 1, Missing: 1})
	fixture.Contains(t, strings.Join(r.Cautions, "\n"), "OUTBOX_COLUMN_TOPIC is topic instead of destination")
}

// The value has the constant of a header, which is stored masked.
func TestMaskedSettingLeavesEventsUnverified(t *testing.T) {
	t.Parallel()
	f := newFixture(t, "ROUTER_TOPIC", "{service}.old", "ROUTER_FORMAT", "cloudevents-json", "ROUTER_HEADERS", "region=eu")
	publish(t, f, insert(1, "'a'", "'{}'"))
	f.Setenv("ROUTER_TOPIC", "{service}.new")
	f.Setenv("ROUTER_HEADERS", "zone=eu")
	publish(t, f, insert(1, "'a'", "'{}'"))
	wantCounts(t, run(t, f, 0), audit.Counts{Rows: 2, Found: 1, Unknown: 1})
}

func TestAuditAfterAChangeAndItsRollback(t *testing.T) {
	t.Parallel()
	f := newFixture(t, "ROUTER_TOPIC", "{service}.old")
	publish(t, f, insert(1, "'a'", "'{}'"))
	lose(t, f, "lost")

	for _, topic := range []string{"{service}.new", "{service}.old"} {
		f.Setenv("ROUTER_TOPIC", topic)
		publish(t, f, insert(1, "'a'", "'{}'"))
	}
	wantCounts(t, run(t, f, 1), audit.Counts{Rows: 4, Found: 3, Missing: 1})
}

// The earlier records are in the same topic, and differ from what their rows now yield.
func TestAuditAfterAChangeOfFormat(t *testing.T) {
	t.Parallel()
	f := newFixture(t, "ROUTER_FORMAT", "cloudevents")
	publish(t, f, insert(2, "'a'", "'{}'"))
	f.Setenv("ROUTER_FORMAT", "cloudevents-json")
	publish(t, f, insert(1, "'a'", "'{}'"))
	wantCounts(t, run(t, f, 0), audit.Counts{Rows: 3, Found: 3})

	// A further header can have the name that another format uses for the event id.
	f.Setenv("ROUTER_FORMAT", "debezium")
	f.Setenv("ROUTER_HEADERS", "event_id={id}")
	publish(t, f, insert(1, "'a'", "'{}'"))
	wantCounts(t, run(t, f, 0), audit.Counts{Rows: 4, Found: 4})
}

func TestEarlierRowsNeedNoRouteAfterAChange(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	publish(t, f, insert(1, "'a'", "'{}'"))
	f.DB.Exec(t, "UPDATE outbox SET aggregate_type = 'no topic name'")
	f.Setenv("ROUTER_TOPIC", "{service}.{aggregate_type}")
	publish(t, f, insert(1, "'a'", "'{}'"))

	wantCounts(t, run(t, f, 0), audit.Counts{Rows: 2, Found: 2})

	deleteTopic(t, f, f.Service+".events")
	r := run(t, f, 0)
	wantCounts(t, r, audit.Counts{Rows: 2, Found: 1, Unknown: 1})
	if r.Unverified != 1 {
		t.Errorf("%d events are unverified, want 1", r.Unverified)
	}
}
