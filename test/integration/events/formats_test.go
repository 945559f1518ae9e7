// The files formats_*_test.go check the record formats in wal and polling modes.

package events

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"walrelay/test/integration/fixture"
)

// Extra router columns and the payload type are available in both modes.
func TestFormats(t *testing.T) {
	t.Parallel()
	const id = "01937abc-0000-7000-8000-00000000002a"

	// Kafka deletes a record whose own timestamp is older than the topic's retention, so the day is yesterday.
	day := time.Now().UTC().AddDate(0, 0, -1).Truncate(24 * time.Hour)
	at := day.Add(10 * time.Hour)
	date := day.Format(time.DateOnly)
	for _, c := range []struct{ format, value, headers string }{
		{"native", `{"a": 1}`, "event_id=" + id + " number=7 seen=" + date + " 10:00:00+00"},
		{"debezium", `{"a":1}`, "id=" + id + " number=7 seen=" + date + "T10:00:00.000000Z"},
		{"cloudevents", `{"a": 1}`, "ce_id=" + id + " ce_number=7 ce_seen=" + date + " 10:00:00+00 content-type=application/json"},
	} {
		for _, mode := range []string{"wal", "polling"} {
			t.Run(c.format+"/"+mode, func(t *testing.T) {
				t.Parallel()
				options := []fixture.Option{fixture.Set("RELAY_MODE", mode), fixture.Set("ROUTER_FORMAT", c.format), fixture.Set("ROUTER_TOPIC", "{service}.{kind}"),
					fixture.Set("ROUTER_HEADERS", "number,seen"), fixture.Set("ROUTER_PARTITION", "part"),
					fixture.Set("ROUTER_TIMESTAMP", "seen"), fixture.Set("KAFKA_TOPIC_PARTITIONS", "4")}
				if c.format == "debezium" {
					options = append(options, fixture.Set("ROUTER_VALUE_CONVERTER", "json"), fixture.Set("ROUTER_EXPAND_JSON", "true"))
				}

				f := fixture.New(t, options...)
				f.DB.Exec(t, "ALTER TABLE outbox ADD kind text, ADD number int, ADD seen timestamptz, ADD part int")
				r := f.Relay(t).Ready(t)
				f.DB.Exec(t, "INSERT INTO outbox (event_id, aggregate_type, aggregate_id, event_type, payload, kind, number, seen, part) VALUES ('"+id+
					`', 'Order', '42', 'placed', '{"a": 1}', 'Sales', 7, '`+date+` 12:00+02', 3)`)
				record := first(t, f, f.Service+".Sales")
				if record.Topic != f.Service+".Sales" || record.Partition != 3 || string(record.Key) != "42" || string(record.Value) != c.value ||
					!record.Timestamp.Equal(at) {
					t.Errorf("record %s/%d at %v: %s=%s", record.Topic, record.Partition, record.Timestamp, record.Key, record.Value)
				}

				var headers []string
				for _, h := range record.Headers {
					headers = append(headers, fmt.Sprintf("%s=%s", h.Key, h.Value))
				}

				for want := range strings.SplitSeq(strings.ReplaceAll(c.headers, " 10:", "_10:"), " ") {
					if want = strings.ReplaceAll(want, "_10", " 10"); !slices.Contains(headers, want) {
						t.Errorf("headers %q lack %s", headers, want)
					}
				}
				r.Stop(t)
			})
		}
	}
}
