package operations

import (
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/twmb/franz-go/pkg/kgo"

	"walrelay/test/harness"
	"walrelay/test/harness/oracle"
	"walrelay/test/integration/fixture"
)

// A replay adds exactly one copy of each event while a relay is under load, and --all terminates
// although the table keeps growing.
func TestConcurrentWithRelay(t *testing.T) {
	t.Parallel()
	f := fixture.New(t)
	r := f.Relay(t).Ready(t)
	committed := oracle.Load{Until: 3000, Rows: 10}.Run(t.Context(), t, f.DB, f.Table)
	f.Settled(t)

	last := f.DB.Text(t, "SELECT max(id) FROM outbox")
	load := f.StartLoad(t, oracle.Load{Rows: 3})
	replay(t, f, 0, "--to-id", last)
	exactly(t, f, replayed(t, f, 3000), "id <= "+last)
	m := regexp.MustCompile(`(\d+) events published again`).FindStringSubmatch(replay(t, f, 0, "--all"))
	everything, err := strconv.Atoi(m[1])
	if err != nil || everything <= 3000 {
		t.Errorf("the second replay has published %s events, want the 3000 and some of the load", m[1])
	}

	committed = append(committed, load.Stop()...)
	f.Settled(t)
	r.Stop(t)
	if v := f.Verify(t, committed); v.Duplicates != 3000+everything {
		t.Errorf("%d events were duplicated, want the %d of the replays", v.Duplicates, 3000+everything)
	}
	if n := len(replayed(t, f, 0)); n != 3000+everything {
		t.Errorf("%d events have the mark of a replay, want %d", n, 3000+everything)
	}
}

// Pending rows are neither replayed nor modified.
func TestPendingRowsAreSkipped(t *testing.T) {
	t.Parallel()
	f := fixture.New(t)
	rows(t, f, 500, "now()")
	rows(t, f, 500, "CASE WHEN n % 2 = 0 THEN now() END")
	if log := replay(t, f, 0, "--all"); !strings.Contains(log, "750 events published again") || !strings.Contains(log, "left to the relay: 250 rows") {
		t.Errorf("unexpected summary:\n%s", log)
	}

	exactly(t, f, replayed(t, f, 750), "published_at IS NOT NULL")
	if n := f.DB.Text(t, "SELECT count(*) FROM outbox WHERE published_at IS NULL"); n != "250" {
		t.Errorf("%s rows are unpublished, want 250", n)
	}
}

// A replay that is repeatedly interrupted and resumed publishes every row once.
func TestInterruptedAndResumed(t *testing.T) {
	t.Parallel()
	f := fixture.New(t, fixture.Set("POLLING_BATCH_ROWS", "700"))
	const all = 20_000 // enough to be interrupted before the end
	rows(t, f, all, "now()")
	topic := f.Service + ".again"
	args := []string{"--aggregate-type", "Order", "--since", "1h", "--topic", topic, "--rate", "3000"}
	first := 1 // the first row of the current process
	for stops := 1; ; stops++ {
		b := fixture.Command(t, f.Environ(), append([]string{"replay"}, args...)...)
		if stops > 3 {
			if code := b.Code(t); code != 0 {
				t.Fatalf("exit code %d", code)
			}
			break
		}
		if _, err := f.Consumer(t).Until(fixture.Within(t, fixture.Limit), func(seen []*kgo.Record) bool { return len(seen) >= first+500 }); err != nil {
			t.Fatal(err)
		}

		b.Interrupt(t)
		if code := b.Code(t); code != 1 {
			t.Fatalf("exit code %d after SIGINT, want 1", code)
		}

		args = resumeArgs(t, b.Log())
		var err error
		if first, err = strconv.Atoi(args[slices.Index(args, "--from-id")+1]); err != nil {
			t.Fatal(err)
		}
	}

	again := replayed(t, f, all)
	exactly(t, f, again, "true")
	if again[0].Topic != topic {
		t.Errorf("topic %s, want %s", again[0].Topic, topic)
	}
}

// A replay survives a broker crash. If interrupted during a second one, it exits and reports an
// upper bound on the duplicates.
func TestBrokerOutage(t *testing.T) {
	t.Parallel()
	k := harness.OwnKafka(t)
	f := fixture.New(t, fixture.To(k), fixture.Set("RELAY_SHUTDOWN_TIMEOUT", "500ms"))
	const all = 6000
	rows(t, f, all, "now()")
	b := fixture.Command(t, f.Environ(), "replay", "--all", "--rate", "600")
	replayed(t, f, 1000)
	k.Kill(t)
	k.Start(t)
	replayed(t, f, 3000)
	k.Kill(t)
	b.Interrupt(t)
	if code := b.Code(t); code != 1 {
		t.Fatalf("exit code %d after SIGINT, want 1", code)
	}

	k.Start(t)
	unconfirmed := 0
	if m := regexp.MustCompile(`up to (\d+) more may be on Kafka`).FindStringSubmatch(b.Log()); m != nil {
		unconfirmed, _ = strconv.Atoi(m[1]) // the pattern matches only digits
	}
	replay(t, f, 0, resumeArgs(t, b.Log())...)

	seen := map[string]int{}
	if _, err := f.Consumer(t).Until(fixture.Within(t, fixture.Limit), func(records []*kgo.Record) bool {
		clear(seen)
		for _, r := range records {
			id, _ := harness.HeaderOf(r, "event_id")
			seen[id]++
		}
		return len(seen) == all
	}); err != nil {
		t.Fatalf("%d of %d events are on Kafka: %v", len(seen), all, err)
	}

	twice := len(f.Consumer(t).Records()) - all
	t.Logf("%d events came twice, %d might have", twice, unconfirmed)
	if twice > unconfirmed {
		t.Errorf("%d events were duplicated, but the reported bound was %d", twice, unconfirmed)
	}
}

func TestFilters(t *testing.T) {
	t.Parallel()
	for name, opts := range map[string][]fixture.Option{"plain": nil, "partitioned": {fixture.Partitioned()}} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			f := fixture.New(t, append(opts, fixture.Set("POLLING_BATCH_ROWS", "30"))...)
			rows(t, f, 300, "now()")
			f.DB.Exec(t, `UPDATE outbox SET event_type = 'It''s done' WHERE id % 3 = 0; UPDATE outbox SET aggregate_type = 'Payment' WHERE id % 7 = 0;
				UPDATE outbox SET created_at = now() - interval '20 hours' WHERE id % 4 = 0; UPDATE outbox SET published_at = NULL WHERE id % 5 = 0`)

			ids := f.DB.Text(t, "SELECT string_agg(event_id::text, ',') FROM outbox WHERE id IN (5, 17, 251)")
			for i, c := range []struct {
				args  []string
				where string
			}{
				{[]string{"--event-id", ids}, "id IN (17, 251)"},
				{[]string{"--from-id", "100", "--to-id", "200"}, "id BETWEEN 100 AND 200"},
				{[]string{"--event-type", "It's done"}, "id % 3 = 0"},
				{[]string{"--aggregate-type", "Payment"}, "id % 7 = 0"},
				{[]string{"--aggregate-id", "k3", "--aggregate-type", "Order"}, "aggregate_id = 'k3' AND id % 7 <> 0"},
				{[]string{"--since", "10h"}, "id % 4 <> 0"},
				{[]string{"--until", "10h", "--to-id", "150"}, "id % 4 = 0 AND id <= 150"},
			} {
				topic := f.Service + "." + strconv.Itoa(i)
				replay(t, f, 0, append(c.args, "--topic", topic)...)
				where := "published_at IS NOT NULL AND " + c.where
				n, err := strconv.Atoi(f.DB.Text(t, "SELECT count(*) FROM outbox WHERE "+where))
				if err != nil || n == 0 {
					t.Fatal(n, err)
				}

				var own []*kgo.Record
				seen := 0
				if _, err := f.Consumer(t).Until(fixture.Within(t, fixture.Limit), func(all []*kgo.Record) bool {
					for _, r := range all[seen:] {
						if r.Topic == topic {
							own = append(own, r)
						}
					}
					seen = len(all)
					return len(own) >= n
				}); err != nil {
					t.Fatalf("%v: %v", c.args, err)
				}
				exactly(t, f, own, where)
			}

			log := replay(t, f, 0, "--all", "--dry-run")
			if !strings.Contains(log, "240  in all, the oldest 20h0m") || !strings.Contains(log, f.Service+".payment.order-placed") {
				t.Errorf("unexpected dry run output:\n%s", log)
			}
			replay(t, f, 1, "--event-type", "no such")
		})
	}
}

// An unpublishable row is skipped and listed, with exit code 1. An unavailable topic stops the
// replay before its first row.
func TestRowsThatCannotBePublished(t *testing.T) {
	t.Parallel()
	f := fixture.New(t, fixture.Set("KAFKA_UNKNOWN_TOPIC_WAIT", "0s"), fixture.Set("KAFKA_MAX_MESSAGE_BYTES", "2000"))
	rows(t, f, 100, "now()")
	f.DB.Exec(t, `UPDATE outbox SET topic = 'no topic' WHERE id = 20; UPDATE outbox SET headers = jsonb_build_object('h', repeat('x', 3000)) WHERE id = 30;
		UPDATE outbox SET payload = to_jsonb(repeat('x', 100000)) WHERE id = 40`)

	log := replay(t, f, 1, "--all")
	for _, want := range []string{"97 of 100 events published again", "3 events skipped as unpublishable", "row 20, event ", "row 30, event ", "row 40, event "} {
		if !strings.Contains(log, want) {
			t.Errorf("output lacks %q:\n%s", want, log)
		}
	}
	exactly(t, f, replayed(t, f, 97), "id NOT IN (20, 30, 40)")

	f.Setenv("KAFKA_TOPIC_CREATE", "false")
	f.DB.Exec(t, fmt.Sprintf("UPDATE outbox SET topic = '%s.missing' WHERE id = 70", f.Service))
	log = replay(t, f, 1, "--from-id", "51")
	if args := strings.Join(resumeArgs(t, log), " "); args != "--from-id 70 --to-id 100" || !strings.Contains(log, "19 of 50 events") {
		t.Errorf("it resumes with %s:\n%s", args, log)
	}
}

func TestNothingToReplay(t *testing.T) {
	t.Parallel()
	f := fixture.New(t)
	for after, want := range map[string]string{"delete": "deletes rows once they are published", "keep": "does not record which rows are published"} {
		f.Setenv("RELAY_AFTER_PUBLISH", after)
		if log := replay(t, f, 1, "--all"); !strings.Contains(log, want) || !strings.Contains(log, "--reset-offsets") {
			t.Errorf("%s: unexpected output:\n%s", after, log)
		}
	}

	f.Setenv("RELAY_AFTER_PUBLISH", "")
	f.Setenv("OUTBOX_COLUMN_PUBLISHED_AT", "sent_at")
	if log := replay(t, f, 1, "--all"); !strings.Contains(log, `no column "sent_at"`) {
		t.Errorf("unexpected output:\n%s", log)
	}
}

// A page boundary must not separate rows with the same id, which a partitioned table allows.
func TestRowsThatShareAnID(t *testing.T) {
	t.Parallel()
	f := fixture.New(t, fixture.Partitioned(), fixture.Set("POLLING_BATCH_ROWS", "1"))
	f.DB.Exec(t, `INSERT INTO outbox (id, aggregate_type, aggregate_id, event_type, created_at, published_at)
		SELECT 1 + n / 3, 'Order', 'k' || n, 'OrderPlaced', now() - n % 3 * interval '1 day', now() FROM generate_series(0, 29) n`)
	replay(t, f, 0, "--all")
	exactly(t, f, replayed(t, f, 30), "true")
}

// A dead-lettered row has published_at set, but was never published.
func TestDeadLettersAreSkipped(t *testing.T) {
	t.Parallel()
	f := fixture.New(t)
	w := f.Writer(t)
	r := f.Relay(t).Ready(t)
	event := oracle.Event{AggregateType: "Order", AggregateID: "k", EventType: "OrderPlaced", Payload: "{}"}
	poison := event
	poison.Topic = "no topic"
	for _, e := range []oracle.Event{event, poison, event, event} {
		if err := w.Commit(t.Context(), e); err != nil {
			t.Fatal(err)
		}
	}
	f.Settled(t)
	r.Stop(t)
	if log := replay(t, f, 0, "--all", "--topic", f.Service+".again"); !strings.Contains(log, "left to the relay: 3 rows") {
		t.Errorf("skipped rows are not reported:\n%s", log)
	}

	exactly(t, f, replayed(t, f, 1), "id = 1")
	f.DB.Exec(t, "DROP TABLE "+f.Table.DeadLetters().SQL()) // as in an older schema
	replay(t, f, 0, "--all", "--topic", f.Service+".again")
}
