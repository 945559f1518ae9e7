package router

import (
	"strings"
	"testing"

	"walrelay/outbox"
)

func TestDeadLetterRecord(t *testing.T) {
	letter := DeadLetter{Reason: "poison", Topic: "order events", Code: "unroutable", Error: "no legal name", Position: "00000001/0000000000000002/00000003"}
	const fixed = `event_id="00000000-0000-0000-0000-000000000000" event_type="created" aggregate_type="Order" aggregate_id="42" `
	const noted = `position="00000001/0000000000000002/00000003" dead_letter_reason="poison" dead_letter_topic="order ` +
		`events" dead_letter_code="unroutable" dead_letter_error="no legal name"`

	for _, c := range []struct {
		name, headers string
		letter        DeadLetter
		value         bool
		want          string
	}{
		{"all", `{"traceparent": "00-ab"}`, letter, true, fixed + noted + ` traceparent="00-ab"`},
		{"invalid headers", `{"a": "b", 1}`, letter, true, fixed + noted},
		{"without value", `{"traceparent": "00-ab"}`, letter, false, fixed + noted + ` dead_letter_value="omitted"`},
		{"behind", ``, DeadLetter{Reason: "behind"}, true, fixed + `dead_letter_reason="behind"`},
	} {
		ev := outbox.Event{
			AggregateType: []byte("Order"),
			AggregateID:   []byte("42"),
			EventType:     []byte("created"),
			PartitionKey:  []byte("k"),
			Payload:       []byte(`{"a":  1.0}`),
			Headers:       []byte(c.headers),
		}

		var rec Record
		rec.FillDeadLetter("dead", &ev, c.letter, c.value)
		var got []string
		for _, h := range rec.Headers {
			got = append(got, h.Key+"="+quoted(h.Value))
		}
		if s := strings.Join(got, " "); s != c.want {
			t.Errorf("%s: headers %s\nwant %s", c.name, s, c.want)
		}
		if want := c.value; rec.Topic != "dead" || string(rec.Key) != "k" || (string(rec.Value) == `{"a":  1.0}`) != want || (rec.Value == nil) == want {
			t.Errorf("%s: topic %q, key %q, value %q", c.name, rec.Topic, rec.Key, rec.Value)
		}
	}
}
