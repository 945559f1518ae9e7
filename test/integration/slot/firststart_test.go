package slot

import (
	"fmt"
	"io"
	"slices"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"walrelay/postgres"
	"walrelay/sink"
	"walrelay/test/integration/fixture"
	"walrelay/test/staterow"
)

const (
	pendingPayloads = "SELECT coalesce(string_agg(payload::text, ' ' ORDER BY id), '') FROM outbox WHERE published_at IS NULL"
	ageTheState     = "UPDATE walrelay_state SET updated_at = updated_at - interval '61 minutes'"
	largeBacklog    = "INSERT INTO outbox (aggregate_type, aggregate_id, event_type, payload) SELECT 'Order', 'a', 'created', '0' FROM generate_series(1, 10001)"
)

// takeover is a table and a broker that an earlier publisher has used.
type takeover struct {
	*fixture.Fixture
	t      *testing.T
	broker *kfake.Cluster
}

// newTakeover fills the topic "orders" with keyed records, as a client with that partitioner would.
func newTakeover(t *testing.T, earlier sink.Partitioner, settings string) takeover {
	broker, err := kfake.NewCluster(kfake.NumBrokers(1), kfake.SeedTopics(8, "orders"))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(broker.Close)

	client, err := kgo.NewClient(kgo.SeedBrokers(broker.ListenAddrs()...), kgo.RecordPartitioner(kgo.ManualPartitioner()))
	if err != nil {
		t.Fatal(err)
	}
	defer client.Close()

	for i := range 20 {
		r := &kgo.Record{Topic: "orders", Key: fmt.Append(nil, i)}
		r.Partition, _ = earlier.Partition(r.Key, 8)
		if err := client.ProduceSync(t.Context(), r).FirstErr(); err != nil {
			t.Fatal(err)
		}
	}

	to := takeover{auto(t), t, broker}
	to.set("ROUTER_TOPIC=orders KAFKA_BROKERS=" + broker.ListenAddrs()[0] + " " + settings)
	return to
}

func (to takeover) set(settings string) {
	for setting := range strings.FieldsSeq(settings) {
		name, value, _ := strings.Cut(setting, "=")
		to.Setenv(name, value)
	}
}

// insert adds a row of order "a". The times are SQL.
func (to takeover) insert(payload int, created, published string) {
	to.DB.Exec(to.t, fmt.Sprintf(`INSERT INTO outbox (aggregate_type, aggregate_id, event_type, payload, created_at, published_at)
		VALUES ('Order', 'a', 'created', '%d', %s, %s)`, payload, created, published))
}

func (to takeover) write(payload int) { to.insert(payload, "now()", "NULL") }

// expectPublished waits for the last of the payloads, and requires that the relay has sent just those.
func (to takeover) expectPublished(want ...string) {
	to.t.Helper()
	client, err := kgo.NewClient(kgo.SeedBrokers(to.broker.ListenAddrs()...), kgo.ConsumeTopics("orders"))
	if err != nil {
		to.t.Fatal(err)
	}
	defer client.Close()

	var got []string
	for ctx := fixture.Within(to.t, fixture.Limit); ctx.Err() == nil && !slices.Contains(got, want[len(want)-1]); {
		client.PollFetches(ctx).EachRecord(func(r *kgo.Record) {
			if len(r.Value) > 0 {
				got = append(got, string(r.Value))
			}
		})
	}
	if !slices.Equal(got, want) {
		to.t.Errorf("the relay has published %v, want %v", got, want)
	}
}

// refusal returns the error with which a relay exits.
func (to takeover) refusal(texts ...string) string {
	to.t.Helper()
	text := fmt.Sprint(to.Relay(to.t).Wait(to.t))
	fixture.Contains(to.t, text, texts...)
	return text
}

func (to takeover) doctorFailures() []fixture.Finding {
	return slices.DeleteFunc(to.Doctor(to.t), func(f fixture.Finding) bool { return f.Status != "fail" || f.Check != "rows" })
}

func (to takeover) expectDoctorFails(texts ...string) {
	to.t.Helper()
	fixture.Contains(to.t, fmt.Sprint(to.doctorFailures()), texts...)
}

// publishOnlyOrders leaves the rows of other aggregates to another publisher.
func (to takeover) publishOnlyOrders() {
	to.DB.Exec(to.t, `ALTER TABLE outbox REPLICA IDENTITY FULL; ALTER PUBLICATION "`+to.Slot+`" SET TABLE outbox WHERE (aggregate_type = 'Order')`)
}

func (to takeover) runPrintedSQL(message string) {
	for part, isSQL := range postgres.SplitSQL(message) {
		if isSQL {
			to.DB.Exec(to.t, part)
		}
	}
}

func (to takeover) command(args ...string) string {
	to.t.Helper()
	c := fixture.Command(to.t, to.Environ(), args...)
	if c.Code(to.t) != 0 {
		to.t.Fatalf("walrelay %v: %s", args, c.Log())
	}
	return c.Log()
}

func TestEventsSurviveTheWaitForThePartitioner(t *testing.T) {
	t.Parallel()
	for _, settings := range []string{
		"RELAY_EXISTING_ROWS=skip", "RELAY_EXISTING_ROWS=skip RELAY_MODE=wal", "RELAY_EXISTING_ROWS=skip RELAY_MODE=polling",
		"RELAY_AFTER_PUBLISH=keep RELAY_MODE=wal",
	} {
		t.Run(settings, func(t *testing.T) {
			t.Parallel()
			to := newTakeover(t, sink.CRC32, settings)
			to.write(1)
			waiting := to.Relay(t)
			waiting.Await(t, "KAFKA_PARTITIONER=crc32")
			to.write(2)
			waiting.Stop(t)

			to.set("KAFKA_PARTITIONER=crc32")
			to.Relay(t).Ready(t)
			to.write(3)
			to.expectPublished("2", "3")
		})
	}
}

// The worker goes on during the wait, and the application deletes one row itself.
func TestFirstStartThatWaitedSkipsTheWorkersEvents(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		next func(takeover)
		want []string
	}{
		"abandoned": {func(to takeover) { to.set("KAFKA_PARTITIONER=crc32"); to.DB.Exec(to.t, ageTheState) }, []string{"2", "4", "5"}},
		"auto":      {func(to takeover) { to.set("KAFKA_PARTITIONER=crc32 RELAY_MODE=auto") }, []string{"2", "4", "5"}},
		"accepted":  {func(to takeover) { to.command("accept", "--yes") }, []string{"2", "4", "5"}},
		"dropped":   {func(to takeover) { to.set("KAFKA_PARTITIONER=crc32"); to.command("slot", "drop", "--yes") }, []string{"4", "5"}},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			to := newTakeover(t, sink.CRC32, "RELAY_MODE=wal")
			waiting := to.Relay(t)
			waiting.Await(t, "KAFKA_PARTITIONER=crc32 (replication slot "+to.Slot+" already exists")
			fixture.Contains(t, waiting.Log(), "run walrelay slot drop")
			waiting.Stop(t)

			for payload := 1; payload <= 4; payload++ {
				to.write(payload)
			}
			to.DB.Exec(t, "DELETE FROM outbox WHERE payload = '2'; UPDATE outbox SET published_at = now() WHERE payload <> '4'")

			c.next(to)
			to.Relay(t).Ready(t)
			to.write(5)
			to.expectPublished(c.want...)
		})
	}
}

func TestFirstStartThatWaitedSendsARowWithAReusedID(t *testing.T) {
	t.Parallel()
	to := newTakeover(t, sink.CRC32, "RELAY_MODE=wal OUTBOX_COLUMN_EVENT_ID=-")
	to.DB.Exec(t, `ALTER TABLE outbox DROP event_id, DROP id, ADD id text NOT NULL DEFAULT 'reused'; DROP TABLE outbox_dead_letter;
		CREATE INDEX ON outbox (id)`)
	to.insert(1, "now()", "now()")
	waiting := to.Relay(t)
	waiting.Await(t, "KAFKA_PARTITIONER=crc32")
	waiting.Stop(t)

	to.write(2)
	to.DB.Exec(t, "ALTER TABLE outbox ALTER id SET DEFAULT 'other'")
	to.write(3)
	to.set("KAFKA_PARTITIONER=crc32")
	to.Relay(t)
	to.expectPublished("2", "3")
}

func TestOtherFirstStartsStreamMarkedRows(t *testing.T) {
	t.Parallel()
	for settings, awaited := range map[string]string{"KAFKA_PARTITIONER=crc32": "msg=streaming", "RELAY_AFTER_PUBLISH=keep": "KAFKA_PARTITIONER=crc32"} {
		t.Run(settings, func(t *testing.T) {
			t.Parallel()
			to := newTakeover(t, sink.CRC32, "RELAY_MODE=wal "+settings)
			first := to.Relay(t)
			first.Await(t, awaited)
			first.Stop(t)

			to.write(1)
			to.DB.Exec(t, "UPDATE outbox SET published_at = now()")
			to.write(2)
			to.set("KAFKA_PARTITIONER=crc32")
			to.Relay(t)
			to.expectPublished("1", "2")
		})
	}
}

func TestEventsSurviveTheWaitAfterAPause(t *testing.T) {
	t.Parallel()
	to := newTakeover(t, sink.CRC32, "RELAY_EXISTING_ROWS=skip")
	to.command("pause", "--wait", "0s")
	waiting := to.Relay(t)
	waiting.Await(t, "this paused relay would wait after resume")
	to.write(1)
	if got := to.DB.Text(t, pendingPayloads); got != "1" {
		t.Errorf("during the pause, %q is pending", got)
	}

	to.command("resume", "--wait", "0s")
	fixture.Await(t, "the relay waits", func() bool { return strings.Contains(waiting.Log(), "not publishing") })
	to.write(2)
	waiting.Stop(t)

	to.set("KAFKA_PARTITIONER=crc32")
	to.Relay(t).Ready(t)
	to.write(3)
	to.expectPublished("2", "3")
}

// The relay must still compare the partitioner once Kafka answers, and must not count the new events as a backlog.
func TestFirstStartWhileKafkaIsDown(t *testing.T) {
	t.Parallel()
	for existing, want := range map[string]string{"skip": "10001", "auto": "10002"} {
		t.Run(existing, func(t *testing.T) {
			t.Parallel()
			to := newTakeover(t, sink.CRC32, "RELAY_EXISTING_ROWS="+existing)
			to.insert(1, "now()", "now()")
			to.write(2)

			var down atomic.Bool
			down.Store(true)
			to.broker.ControlKey(int16(kmsg.Metadata), func(kmsg.Request) (kmsg.Response, error, bool) {
				to.broker.KeepControl()
				return nil, io.EOF, down.Load()
			})

			r := to.Relay(t)
			r.Await(t, "reason=kafka_session")
			to.DB.Exec(t, largeBacklog)
			down.Store(false)
			r.Await(t, "KAFKA_PARTITIONER=crc32")
			if got := to.DB.Text(t, "SELECT count(*) FROM outbox WHERE published_at IS NULL"); got != want {
				t.Errorf("%s rows are pending, want %s", got, want)
			}
		})
	}
}

func TestFirstStartThatWaitsForKafkaNamesItsSlot(t *testing.T) {
	t.Parallel()
	to := newTakeover(t, sink.CRC32, "RELAY_MODE=wal")
	to.insert(1, "now()", "now()")
	to.broker.ControlKey(int16(kmsg.Metadata), func(kmsg.Request) (kmsg.Response, error, bool) {
		to.broker.KeepControl()
		return nil, io.EOF, true
	})

	r := to.Relay(t)
	r.Await(t, "reason=kafka_session")
	fixture.Contains(t, r.Log(), "replication slot "+to.Slot+" already exists", "run walrelay slot drop")
}

// With keep, the logical messages and the deleted rows are lost until a slot exists.
func TestKeepCreatesItsSlotWhileKafkaIsDown(t *testing.T) {
	t.Parallel()
	to := newTakeover(t, sink.Murmur2, "RELAY_AFTER_PUBLISH=keep RELAY_MODE=wal RELAY_EXISTING_ROWS=publish")
	to.insert(1, "now()", "now()")
	to.write(2)
	to.broker.ControlKey(int16(kmsg.Metadata), func(kmsg.Request) (kmsg.Response, error, bool) {
		to.broker.KeepControl()
		return nil, io.EOF, true
	})

	to.Relay(t)
	to.DB.Eventually(fixture.Within(t, fixture.Limit), t, "1", "SELECT count(*) FROM pg_replication_slots WHERE database = current_database()")
}

func TestSlowSampleDoesNotStopTheFirstStart(t *testing.T) {
	t.Parallel()
	to := newTakeover(t, sink.Murmur2, "")
	to.broker.ControlKey(int16(kmsg.Fetch), func(kmsg.Request) (kmsg.Response, error, bool) {
		to.broker.KeepControl()
		return nil, nil, true // no response
	})

	to.insert(1, "now()", "now()")
	to.write(2)
	to.Relay(t).Await(t, "the partitioner was not compared")
	to.Settled(t)
}

func TestAbandonedTrial(t *testing.T) {
	t.Parallel()
	for _, mode := range []string{"auto", "wal"} {
		t.Run(mode, func(t *testing.T) {
			t.Parallel()
			to := newTakeover(t, sink.CRC32, "RELAY_EXISTING_ROWS=skip RELAY_MODE="+mode)
			waiting := to.Relay(t)
			waiting.Await(t, "KAFKA_PARTITIONER=crc32")
			waiting.Stop(t)

			to.DB.Exec(t, largeBacklog)
			to.DB.Exec(t, ageTheState)
			to.set("KAFKA_PARTITIONER=crc32")
			to.expectDoctorFails("skip applies only once")
			to.refusal("more than 10000 unpublished rows")
			to.runPrintedSQL(to.refusal("skip applies only once", "RELAY_EXISTING_ROWS=publish", "walrelay slot drop"))
			if mode == "wal" {
				to.command("slot", "drop", "--yes")
			}

			// A small backlog is published, although skip is still set.
			to.write(1)
			to.Relay(t)
			to.expectPublished("1")
		})
	}
}

func TestTrialIsNotAbandoned(t *testing.T) {
	t.Parallel()
	for name, first := range map[string]func(takeover){
		"after an event was published": func(to takeover) {
			to.write(1)
			r := to.Relay(to.t)
			to.Settled(to.t)
			r.Stop(to.t)
			to.DB.Exec(to.t, ageTheState)
		},
		"while a relay runs": func(to takeover) {
			to.Relay(to.t).Ready(to.t).Stop(to.t)
			to.DB.Exec(to.t, "UPDATE walrelay_state SET updated_at = now() - interval '50 minutes'")
			r := to.Relay(to.t)
			to.DB.Eventually(fixture.Within(to.t, fixture.Limit), to.t, "t",
				"SELECT updated_at > now() - interval '10 minutes' FROM walrelay_state WHERE shard = "+staterow.Trial)
			r.Stop(to.t)
		},
		"after another shard has published": func(to takeover) {
			to.set("RELAY_SHARDS=2")
			to.DB.Exec(to.t, "INSERT INTO outbox (aggregate_type, aggregate_id, event_type) VALUES ('Order', 'b', 'created')")
			r := to.Binary(to.t).Ready(to.t)
			to.Settled(to.t)
			r.Stop(to.t)
			to.DB.Exec(to.t, ageTheState+"; "+strings.Replace(largeBacklog, "'a'", "'c'", 1)) // for the shard that has not published
		},
		"after an earlier release has led": func(to takeover) { // it has published, but left the trial open and current_of unchanged
			to.Relay(to.t).Ready(to.t).Stop(to.t)
			to.insert(1, "now()", "now()")
			to.DB.Exec(to.t, `UPDATE walrelay_state SET snapshot = (snapshot::jsonb || '{"poller": "old"}')::text WHERE shard = `+staterow.Settings)
			to.DB.Exec(to.t, ageTheState)
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			to := newTakeover(t, sink.Murmur2, "RELAY_MODE=polling")
			first(to)
			to.DB.Exec(t, largeBacklog)
			if failures := to.doctorFailures(); len(failures) > 0 {
				t.Errorf("doctor fails: %v", failures)
			}

			to.Binary(t)
			to.Settled(t)
		})
	}
}

// If the trial stayed open, a start an hour later would refuse the backlog of a table that the relay has been publishing.
func TestTrialEndsAlthoughConnectingIsSlow(t *testing.T) {
	t.Parallel()
	to := newTakeover(t, sink.Murmur2, "RELAY_MODE=polling")
	to.write(1)
	fixture.Command(t, to.RelayEnviron(t, "PGOPTIONS=-c post_auth_delay=3"), "run")
	to.Settled(t)
	to.DB.Eventually(fixture.Within(t, fixture.Limit), t, "t", "SELECT snapshot IS NULL FROM walrelay_state WHERE shard = "+staterow.Trial)
}

func TestFirstStartRefusesOvertakenRows(t *testing.T) {
	t.Parallel()
	to := newTakeover(t, sink.Murmur2, "")
	to.insert(1, "now() - interval '30 days'", "NULL")
	to.insert(2, "now() - interval '2 days 30 minutes'", "NULL") // a retry can be that late
	to.insert(3, "now() - interval '2 days'", "now()")
	to.insert(4, "now() - interval '1 day'", "NULL")

	// These are as old as the first, but their keys have no newer event.
	to.DB.Exec(t, `INSERT INTO outbox (aggregate_type, aggregate_id, event_type, created_at, published_at) VALUES
		('Customer', 'a', 'created', now() - interval '30 days', NULL), ('Order', 'b', 'created', now() - interval '30 days', NULL),
		('Order', '', 'created', now() - interval '30 days', NULL), ('Order', '', 'created', now(), now())`)

	to.expectDoctorFails("1 of them would follow newer events", "UPDATE")

	to.runPrintedSQL(to.refusal("6 unpublished rows", "1 of them would follow newer events", "RELAY_EXISTING_ROWS=publish"))
	to.Relay(t).Await(t, "5 unpublished rows")
	to.expectPublished("2", "4")
}

func TestLateEventIsNotOvertaken(t *testing.T) {
	t.Parallel()
	const uuids = "ALTER TABLE outbox DROP id, ADD id uuid PRIMARY KEY DEFAULT gen_random_uuid(); DROP TABLE outbox_dead_letter;"
	for name, c := range map[string]struct{ alter, refusal string }{
		"ids from a sequence": {},
		"order column":        {alter: uuids + "ALTER TABLE outbox ADD walrelay_order bigserial"},
		"cached ids":          {alter: "ALTER TABLE outbox ALTER id SET CACHE 20", refusal: "events that were only inserted late"},
		"random ids":          {alter: uuids, refusal: "events that were only inserted late"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			to := newTakeover(t, sink.Murmur2, "RELAY_MODE=polling")
			to.DB.Exec(t, c.alter)
			to.insert(1, "now() - interval '1 minute'", "now()")
			to.insert(2, "now() - interval '3 hours'", "NULL")
			to.insert(3, "now() - interval '170 minutes'", "now()") // it was inserted later, but is within the margin
			to.write(4)

			if c.refusal == "" {
				to.Relay(t)
				to.expectPublished("2", "4")
				return
			}

			to.runPrintedSQL(to.refusal("1 of them would follow newer events", c.refusal))
			if got := to.DB.Text(t, pendingPayloads); got != "4" {
				t.Errorf("%q are pending, want 4", got)
			}
		})
	}
}

func TestPrintedStatementMarksOnlyTheCountedRows(t *testing.T) {
	t.Parallel()
	to := newTakeover(t, sink.Murmur2, "")
	to.publishOnlyOrders()
	to.insert(1, "now() - interval '30 days'", "NULL")
	to.insert(2, "now() + interval '9 hours'", "now()") // from a writer that uses local time
	to.DB.Exec(t, `INSERT INTO outbox (aggregate_type, aggregate_id, event_type, payload, created_at, published_at)
		SELECT 'Mail', aggregate_id, event_type, '3', created_at, published_at FROM outbox`)
	to.write(4)

	to.runPrintedSQL(to.refusal("1 of them would follow newer events"))
	if got := to.DB.Text(t, pendingPayloads); got != "3 4" {
		t.Errorf("%q are pending, want 3 and 4", got)
	}
}
