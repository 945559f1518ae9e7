package audit

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"walrelay/cmd/walrelay/internal/audit"
	"walrelay/test/integration/fixture"
)

// A polling worker has published rows without the relay's event id. Each case has its own value.
func TestEventsOfAnEarlierPublisher(t *testing.T) {
	t.Parallel()
	f := fixture.New(t)
	topic := f.Kafka.Topic(t, 3)
	client := f.Kafka.Client(t)
	f.Setenv("ROUTER_TOPIC", topic)
	row := func(key string, value int, created, published string) string {
		return f.DB.Text(t, fmt.Sprintf(`INSERT INTO outbox (aggregate_type, aggregate_id, event_type, payload, created_at, published_at) `+
			`VALUES ('Order', '%s', 'Placed', '{"a": 1.50, "case": %d}', %s, %s) RETURNING event_id`, key, value, created, published))
	}

	beforeCutover := "'" + f.DB.Text(t, "SELECT now()") + "'"
	marked := func(key string, value int) string { return row(key, value, "now()", beforeCutover) }
	sendAt := func(at time.Time, key string, value int) {
		r := &kgo.Record{Topic: topic, Key: []byte(key), Value: fmt.Appendf(nil, `{"case":%d,"a":1.5}`, value), Timestamp: at}
		if err := client.ProduceSync(t.Context(), r).FirstErr(); err != nil {
			t.Fatal(err)
		}
	}
	send := func(key string, value int) { sendAt(time.Now(), key, value) }

	sent := marked("sent", 1)
	send("sent", 1)
	send(marked("keyed by its event id", 2), 2)
	marked("before the cutover", 3)
	send("before the cutover", 3)
	row("before the cutover", 3, "now()", "NULL") // the relay publishes the same key and value
	r := f.Relay(t).Ready(t)
	f.Settled(t)
	r.Stop(t)
	if got := run(t, f, 0); got.Rows != 4 || got.Found != 1 || got.Unknown != 3 || got.Unverified != 3 || got.Missing != 0 {
		t.Errorf("the worker has sent three events: %+v", got)
	}
	run(t, f, 1, "--strict")
	find(t, f, sent, audit.Unverified)

	// A replay gives one of the worker's rows a record with its event id, which does not date the cutover.
	f.Walrelay(t, 0, "replay", "--event-id", marked("replayed", 11))
	find(t, f, sent, audit.Unverified)

	var lost []string
	lose := func(key string, value int) { marked(key, value); lost = append(lost, key) }
	lose("no record", 4)
	send("another service", 12)
	afterCutover := row("another service", 12, "now()", "now()")
	find(t, f, afterCutover, audit.Missing)
	send("in the first batch", 13)
	row("in the first batch", 13, "now()", "(SELECT max(published_at) FROM outbox WHERE aggregate_id = 'before the cutover')")
	lost = append(lost, "another service", "in the first batch")
	marked("sent twice", 5)
	send("sent twice", 5)
	send("sent twice", 5)
	lose("twin of a duplicate", 5)
	marked("same key", 6)
	send("same key", 6)
	lose("same key", 6)
	row("outside the range", 7, "now() - interval '2 days'", "now()")
	send("outside the range", 7)
	lose("twin of an older row", 7)
	lose("twin of a pending row", 8)
	row("twin of a pending row", 8, "now()", "NULL")
	send("twin of a pending row", 8)
	lose("one of two with other keys", 9)
	lose("two of two with other keys", 9)
	send("unknown", 9)
	sendAt(time.Now().Add(-time.Hour), "newer than the record", 10)
	lose("newer than the record", 10)
	got := run(t, f, 1, "--examples", "20")
	var missing []string
	for _, e := range got.Examples.Missing {
		missing = append(missing, e.Key)
	}

	slices.Sort(lost)
	slices.Sort(missing)
	if !slices.Equal(missing, lost) || got.Unknown != 5 || got.Rows != got.Found+got.Missing+got.Unknown {
		t.Errorf("missing are %q, want %q: %+v", missing, lost, got)
	}

	for _, args := range [][]string{{"audit"}, {"audit", "--event-id", afterCutover}} {
		_, text := execute(t, f, args...)
		before, _, advises := strings.Cut(strings.Join(strings.Fields(text), " "), "walrelay replay")
		if !advises || !strings.Contains(before, "without the relay's event id") || !strings.Contains(before, "during a rollback") {
			t.Errorf("%s must mention the other records before it advises a replay:\n%s", args, text)
		}
	}
}

// A worker east of Greenwich has written its local time, so its marks seem to follow the relay's, which are in UTC.
func TestMarksWithoutATimeZone(t *testing.T) {
	t.Parallel()
	for _, id := range []string{"bigserial", "uuid DEFAULT gen_random_uuid()"} {
		t.Run(id, func(t *testing.T) {
			t.Parallel()
			f := fixture.New(t, fixture.Bare(), fixture.Set("OUTBOX_COLUMN_EVENT_ID", "-"), fixture.Set("RELAY_MODE", "polling"))
			f.DB.Exec(t, "CREATE TABLE outbox (id "+id+` PRIMARY KEY, aggregate_type text, aggregate_id text, event_type text, payload text,
				created_at timestamptz NOT NULL DEFAULT now(), published_at timestamp)`)
			f.Walrelay(t, 0, "migrate", "up")
			topic := f.Kafka.Topic(t, 1)
			client := f.Kafka.Client(t)
			f.Setenv("ROUTER_TOPIC", topic)
			insert := func(key, mark string) {
				f.DB.Exec(t, fmt.Sprintf("INSERT INTO outbox (aggregate_type, aggregate_id, event_type, payload, published_at) "+
					"VALUES ('Order', '%[1]s', 'Placed', '%[1]s', %[2]s)", key, mark))
			}

			insertWithForeignRecord := func(key, offset string) {
				insert(key, "now() AT TIME ZONE 'UTC' + interval '"+offset+"'")
				if err := client.ProduceSync(t.Context(), &kgo.Record{Topic: topic, Key: []byte(key), Value: []byte(key)}).FirstErr(); err != nil {
					t.Fatal(err)
				}
			}

			insertWithForeignRecord("berlin", "1 hour")
			insertWithForeignRecord("in the first batch", "1 hour")
			insertWithForeignRecord("marked days later", "1 hour")
			insert("relay", "NULL")
			r := f.Relay(t)
			f.Settled(t)
			r.Stop(t)
			if got := run(t, f, 0); got.Found != 1 || got.Unverified != 3 {
				t.Errorf("the worker has sent three events: %+v", got)
			}

			// Another service's record excuses none of these losses.
			insertWithForeignRecord("inserted later", "0 hours")
			f.DB.Exec(t, `UPDATE outbox SET published_at = published_at + interval '2 days' WHERE payload = 'marked days later';
				UPDATE outbox SET published_at = (SELECT published_at FROM outbox WHERE payload = 'relay') WHERE payload = 'in the first batch'`)

			var missing []string
			for _, e := range run(t, f, 1).Examples.Missing {
				missing = append(missing, e.Key)
			}
			slices.Sort(missing)
			if want := []string{"in the first batch", "inserted later", "marked days later"}; !slices.Equal(missing, want) {
				t.Errorf("missing are %q, want %q", missing, want)
			}
		})
	}
}
