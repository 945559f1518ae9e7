package audit

import (
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/sasl/plain"

	"walrelay/cmd/walrelay/internal/audit"
	"walrelay/relay"
	"walrelay/test/harness"
	"walrelay/test/integration/fixture"
)

// eventList is the JSON of walrelay events.
type eventList struct {
	Events []struct {
		audit.Event
		PassedBy  []string `json:"passed_by"`
		NotReadBy []string `json:"not_read_by"`
	}
	More   bool
	Limits []string
}

// listEvents runs walrelay events, and checks the states of the events, which are separated by spaces.
func listEvents(t *testing.T, f *fixture.Fixture, want string, args ...string) (list eventList) {
	t.Helper()
	code, text := execute(t, f, append([]string{"events", "--json"}, args...)...)
	if err := json.NewDecoder(strings.NewReader(text[max(0, strings.Index(text, "{\n")):])).Decode(&list); err != nil {
		t.Fatalf("%v:\n%s", err, text)
	}

	var states []string
	for _, e := range list.Events {
		states = append(states, string(e.State))
	}
	if strings.Join(states, " ") != want || (code == 0) != (want != "") {
		t.Fatalf("%v: want the states %q; exit code %d:\n%s", args, want, code, text)
	}
	return list
}

func commitOffset(t *testing.T, admin *kadm.Client, group string, at audit.Location, offset int64) {
	t.Helper()
	var offsets kadm.Offsets
	offsets.AddOffset(at.Topic, at.Partition, offset, -1)
	fixture.Await(t, "the group has a coordinator", func() bool { return admin.CommitAllOffsets(t.Context(), group, offsets) == nil })
}

func TestEventsOfAKey(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	r := f.Relay(t).Ready(t)
	first := insertEvent(t, f, "4711", "created_at", "now() - interval '2 days'")
	insertEvent(t, f, "other", "partition_key", "'4711'")
	insertEvent(t, f, "4711", "partition_key", "'other'")
	poison := insertEvent(t, f, "4711", "topic", "'not a topic'")
	insertEvent(t, f, "4711", "topic", "NULL")
	f.Settled(t)
	r.Stop(t)
	lose(t, f, "4711")
	f.DB.Exec(t, "INSERT INTO outbox (aggregate_type, aggregate_id, event_type, payload) VALUES ('Order', '4711', E'Paid\\t\\x1b[2J', '\"secret\"')")
	f.UseRelayRole(t)

	const states = "on_kafka on_kafka dead_lettered blocked missing pending"
	fixture.Contains(t, command(t, f, "events", "--key", "4711"), "no group visible")
	at := listEvents(t, f, states, "--key", "4711").Events[0].Locations[0]
	if want := find(t, f, first, audit.OnKafka).Locations[0]; at != want {
		t.Errorf("the record is at %v, but the audit finds it at %v", at, want)
	}

	admin := kadm.NewClient(f.Kafka.Client(t))
	billing, shipping := f.Service+"-billing", f.Service+"-shipping"
	commitOffset(t, admin, billing, at, at.Offset+2)
	commitOffset(t, admin, shipping, at, at.Offset+1)
	events := listEvents(t, f, states, "--key", "4711").Events
	if len(events[0].NotReadBy) != 0 || !slices.Equal(events[1].PassedBy, []string{billing}) || !slices.Equal(events[1].NotReadBy, []string{shipping}) {
		t.Errorf("the groups are wrong: %+v", events[:2])
	}

	text := command(t, f, "events", "--key", "4711")
	fixture.Contains(t, text, fmt.Sprintf("%s %d/%d", at.Topic, at.Partition, at.Offset+1), shipping, "walrelay dead-letter show "+poison, "walrelay inbox list")
	if strings.Contains(text, "secret") || strings.Contains(text, "\x1b") {
		t.Errorf("the output has a payload or a control character:\n%s", text)
	}

	listEvents(t, f, "on_kafka dead_lettered blocked missing", "--aggregate-id", "4711", "--event-type", "Placed", "--since", "1h")
	listEvents(t, f, "on_kafka", "--event-id", strings.ToUpper(first))
	if list := listEvents(t, f, "missing pending", "--limit", "2"); !list.More {
		t.Error("the list does not say that it is cut")
	}

	code, text := execute(t, f, "events", "--key", "it's unknown")
	if code != 1 || !strings.Contains(text, "has no matching event since 2") || !strings.Contains(text, "--since") {
		t.Errorf("exit code %d:\n%s", code, text)
	}
	f.Walrelay(t, 2, "events", "--key", "")

	down := harness.NewProxy(t)
	down.Refuse()
	f.Setenv("KAFKA_BROKERS", down.Addr())
	list := listEvents(t, f, "unchecked unchecked dead_lettered blocked unchecked pending", "--key", "4711")
	if list.Events[0].Topic != at.Topic || len(list.Limits) != 1 || !strings.Contains(list.Limits[0], "Kafka could not be searched") {
		t.Errorf("got %+v", list)
	}
}

// A consumer that is stuck at its first record has committed no offset.
func TestGroupWithoutOffsetsHasNotRead(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	publish(t, f, insert(1, "'a'", "'{}'"))
	consumer := f.Kafka.Client(t, kgo.ConsumerGroup(f.Service), kgo.ConsumeTopics(f.Service+".events"), kgo.DisableAutoCommit())
	if err := consumer.PollRecords(fixture.Within(t, fixture.Limit), 1).Err(); err != nil {
		t.Fatal(err)
	}

	if got := listEvents(t, f, "on_kafka").Events[0].NotReadBy; !slices.Equal(got, []string{f.Service}) {
		t.Errorf("the event is not yet read by %v", got)
	}
}

func TestEventsInEachMode(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		settings []string
		alter    string
		want     string
	}{
		"delete":       {settings: []string{"RELAY_AFTER_PUBLISH", "delete"}, want: "dead_lettered pending"},
		"keep":         {settings: []string{"RELAY_AFTER_PUBLISH", "keep", "RELAY_KEEP_DEAD_LETTERS", "true"}},
		"exactly-once": {settings: []string{"RELAY_DELIVERY", "exactly-once", "ROUTER_FORMAT", "cloudevents-json"}},
		"a JSON field": {settings: []string{"OUTBOX_COLUMN_PARTITION_KEY", "payload.order", "OUTBOX_COLUMN_AGGREGATE_ID", "-"}},
		"no time":      {settings: []string{"OUTBOX_COLUMN_CREATED_AT", "-"}},
		"a binary key": {settings: []string{"OUTBOX_COLUMN_PARTITION_KEY", "binary_key"}, alter: "ADD binary_key bytea DEFAULT '7'"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			f := fixture.New(t, fixture.Superuser())
			for pair := range slices.Chunk(c.settings, 2) {
				f.Setenv(pair[0], pair[1])
			}
			if c.alter != "" {
				f.DB.Exec(t, "ALTER TABLE outbox "+c.alter)
			}

			write := func(topic string) {
				f.DB.Exec(t, `INSERT INTO outbox (aggregate_type, aggregate_id, event_type, payload, topic) VALUES ('Order', '7', 'Placed', '{"order": 7}', `+topic+")")
			}
			r := f.Relay(t).Ready(t)
			write("NULL")
			write("'not a topic'")
			f.DB.Eventually(fixture.Within(t, fixture.Limit), t, "1", "SELECT count(*) FROM outbox_dead_letter")
			f.Confirmed(t)
			r.Stop(t)
			write("NULL")

			want := c.want
			if want == "" {
				want = "on_kafka dead_lettered pending"
			}
			listEvents(t, f, want, "--key", "7")
		})
	}
}

func TestEventsListsTheNewestDeadLetters(t *testing.T) {
	t.Parallel()
	f := newFixture(t, "RELAY_AFTER_PUBLISH", "delete")
	r := f.Relay(t).Ready(t)
	for _, key := range []string{"a", "b", "c", "d"} {
		insertEvent(t, f, key, "topic", "'not a topic'")
	}
	f.DB.Eventually(fixture.Within(t, fixture.Limit), t, "0", "SELECT count(*) FROM outbox")
	r.Stop(t)

	if list := listEvents(t, f, "dead_lettered dead_lettered", "--limit", "2"); list.Events[0].Key != "c" || list.Events[1].Key != "d" || !list.More {
		t.Errorf("got %+v", list)
	}
}

// A row without a partition key has its aggregate id as the key, to which that column's type does not apply.
func TestKeyIsSpelledByItsOwnColumn(t *testing.T) {
	t.Parallel()
	const id = "0190B5F0-3C1E-7A52-8F7E-2B1D6C9A4E11"
	for _, c := range []struct{ typ, key, other string }{{"uuid", id, strings.ToLower(id)}, {"char(4)", "ab  ", "ab"}} {
		f := newFixture(t, "OUTBOX_COLUMN_PARTITION_KEY", "typed_key")
		f.DB.Exec(t, "ALTER TABLE outbox ADD typed_key "+c.typ)
		lose(t, f, c.key)
		lose(t, f, c.other)
		wantCounts(t, run(t, f, 1, "--key", c.key), audit.Counts{Rows: 1, Missing: 1})

		f.DB.Exec(t, "UPDATE outbox SET typed_key = aggregate_id::"+c.typ)
		wantCounts(t, run(t, f, 1, "--key", c.key), audit.Counts{Rows: 2, Missing: 2})
	}
}

func TestAuditAndReplayByKey(t *testing.T) {
	t.Parallel()
	f := newFixture(t, "OUTBOX_COLUMN_AGGREGATE_ID", "-", "OUTBOX_COLUMN_PARTITION_KEY", "aggregate_id")
	publish(t, f, insert(6, "n % 3", "'{}'"))
	lose(t, f, "1")
	lose(t, f, "2")

	fixture.Contains(t, f.Walrelay(t, 1, "audit", "--aggregate-id", "1"), "filter by --key")
	wantCounts(t, run(t, f, 1, "--key", "1"), audit.Counts{Rows: 3, Found: 2, Missing: 1})
	f.Walrelay(t, 0, "replay", "--key", "1")
	wantCounts(t, run(t, f, 1), audit.Counts{Rows: 8, Found: 7, Missing: 1, Repeated: 2})
}

func TestEventsTriesTheKeysPartitionFirst(t *testing.T) {
	t.Parallel()
	kafka, err := kfake.NewCluster(kfake.NumBrokers(1), kfake.SeedTopics(8, "orders"))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(kafka.Close)

	f := newFixture(t, "KAFKA_BROKERS", kafka.ListenAddrs()[0], "ROUTER_TOPIC", "orders")
	publish(t, f, insert(100, "n", "'{}'"))

	var fetched atomic.Uint32 // a bit for each partition
	kafka.ControlKey(kmsg.Fetch.Int16(), func(request kmsg.Request) (kmsg.Response, error, bool) {
		for _, topic := range request.(*kmsg.FetchRequest).Topics {
			for _, p := range topic.Partitions {
				fetched.Or(1 << p.Partition)
			}
		}
		return nil, nil, false
	})

	at := listEvents(t, f, "on_kafka", "--key", "2").Events[0].Locations[0]
	if got := fetched.Load(); got != 1<<at.Partition {
		t.Errorf("the partitions %08b were read for a record in partition %d", got, at.Partition)
	}

	f.Setenv("KAFKA_PARTITIONER", "crc32")
	if got := listEvents(t, f, "mismatched", "--key", "2").Events[0]; got.Differs != "partition" || got.Locations[0] != at {
		t.Errorf("with another partitioner: %+v", got)
	}
}

// The user may read the new topic, but only describe the one before it, and not even that for the oldest.
func TestEarlierTopicsWithoutACLs(t *testing.T) {
	t.Parallel()
	kafka, err := kfake.NewCluster(kfake.NumBrokers(1), kfake.SeedTopics(1, "hidden", "unreadable", "new"), kfake.EnableSASL(), kfake.EnableACLs(),
		kfake.Superuser("PLAIN", "admin", "secret"), kfake.User("PLAIN", "auditor", "secret"))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(kafka.Close)

	asAdmin := kgo.SASL(plain.Auth{User: "admin", Pass: "secret"}.AsMechanism())
	client, err := kgo.NewClient(kgo.SeedBrokers(kafka.ListenAddrs()...), asAdmin)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(client.Close)

	admin := kadm.NewClient(client)
	for topic, operation := range map[string]kadm.ACLOperation{"unreadable": kadm.OpDescribe, "new": kadm.OpAll} {
		acl := kadm.NewACLs().Allow("User:auditor").AllowHosts().Topics(topic).ResourcePatternType(kadm.ACLPatternLiteral).Operations(operation)
		if _, err := admin.CreateACLs(t.Context(), acl); err != nil {
			t.Fatal(err)
		}
	}

	f := newFixture(t, "KAFKA_BROKERS", kafka.ListenAddrs()[0])
	for _, topic := range []string{"hidden", "unreadable", "new"} {
		f.Setenv("ROUTER_TOPIC", topic)
		r := f.Relay(t, func(o *relay.Options) { o.KafkaOpts = append(o.KafkaOpts, asAdmin) }).Ready(t)
		f.DB.Exec(t, insert(1, "'a'", "'{}'"))
		f.Settled(t)
		r.Stop(t)
	}

	f.Setenv("KAFKA_SASL_MECHANISM", "plain")
	f.Setenv("KAFKA_SASL_USERNAME", "admin")
	f.Setenv("KAFKA_SASL_PASSWORD", "secret")
	listEvents(t, f, "on_kafka on_kafka on_kafka")
	commitOffset(t, admin, "billing", audit.Location{Topic: "new"}, 0)

	f.Setenv("KAFKA_SASL_USERNAME", "auditor")
	wantCounts(t, run(t, f, 0), audit.Counts{Rows: 3, Found: 1, Unknown: 2})
	listEvents(t, f, "unverified unverified on_kafka")
	fixture.Contains(t, command(t, f, "events"), "no group visible", "the ACL Describe", "the last seven days")

	f.Setenv("ROUTER_TOPIC", "unreadable")
	fixture.Contains(t, strings.Join(listEvents(t, f, "unchecked unchecked unchecked").Limits, "\n"), "grant the Kafka user Read")
}
