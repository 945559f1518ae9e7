package platforms

import (
	"fmt"
	"strings"
	"testing"

	"walrelay/test/integration/fixture"
)

// Invalid text does not block other keys. SQL_ASCII bytes are published unchanged. In other
// encodings, a row with no UTF-8 equivalent is dead-lettered and blocks its key.
func TestInvalidTextEncoding(t *testing.T) {
	t.Parallel()
	for _, c := range []struct{ encoding, published, deadLettered string }{
		{"SQL_ASCII", "0=caf\\xe9\\x81 1=plain 0=after", ""},
		{"WIN1252", "1=plain", "0 0"},
	} {
		for _, mode := range []string{"wal", "auto", "polling"} {
			t.Run(c.encoding+"/"+mode, func(t *testing.T) {
				t.Parallel()
				f := fixture.New(t, fixture.Encoded(c.encoding), fixture.Payload("text"), fixture.Set("RELAY_MODE", mode), fixture.Set("ROUTER_TOPIC", "{service}.all"),
					fixture.Set("KAFKA_TOPIC_PARTITIONS", "1"))
				write := func(key, payload string) {
					f.DB.Exec(t, "SET client_encoding = '"+c.encoding+"'; INSERT INTO outbox (aggregate_type, aggregate_id, event_type, payload) VALUES ('Order', '"+
						key+"', 'placed', '"+payload+"')")
				}

				r := f.Relay(t).Ready(t)
				write("0", "caf\xe9\x81")
				write("1", "plain")
				write("0", "after")
				f.Settled(t)

				var got []string
				for _, record := range f.Events(t, len(strings.Fields(c.published))) {
					value := fmt.Sprintf("%+q", record.Value)
					got = append(got, string(record.Key)+"="+value[1:len(value)-1])
				}
				if text := strings.Join(got, " "); text != c.published {
					t.Errorf("%s is on Kafka, want %s", text, c.published)
				}

				deadLettered := f.DB.Text(t, "SELECT coalesce(string_agg(aggregate_id, ' '), '') FROM outbox_dead_letter WHERE letter_done_at IS NULL")
				if deadLettered != c.deadLettered {
					t.Errorf("dead-lettered keys are %q, want %q", deadLettered, c.deadLettered)
				}
				r.Stop(t)
			})
		}
	}
}
