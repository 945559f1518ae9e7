package identity

import (
	"testing"

	"github.com/twmb/franz-go/pkg/kgo"
)

func TestOf(t *testing.T) {
	const (
		uuid       = "0190b5f0-3c1e-7a52-8f7e-2b1d6c9a4e11"
		withSchema = `{"schema":{"type":"string"},"payload":"` + uuid + `"}`
		envelope   = `{"specversion":"1.0","id":"a\"b","data":{"id":"inner"}}`
		structured = StructuredContentType + "; charset=UTF-8"
	)
	for _, c := range []struct {
		name, value, want string
		headers           []string
	}{
		{"native", "", uuid, []string{"event_id", uuid}},
		{"native with forwarded ids", "", "1", []string{"event_id", "1", "id", "x", "ce_id", "y", "event_id", "z"}},
		{"replayed with a forwarded id", "", "1", []string{"replayed", "true", "event_id", "1", "ce_id", "y"}},
		{"row id", "", "shop#1", []string{"event_id", "1", "outbox_source", "shop"}},
		{"UUID ignores the source", "", uuid, []string{"event_id", uuid, "outbox_source", "shop"}},
		{"debezium", "", "shop#1", []string{"id", "1", "outbox_source", "shop"}},
		{"debezium with a schema", "", withSchema, []string{"id", withSchema, "outbox_source", "shop"}},
		{"binary with forwarded ids", "", "1", []string{"id", "x", "event_id", "y", "ce_specversion", "1.0", "ce_id", "1"}},
		{"structured", envelope, `a"b`, []string{"id", "x", "content-type", structured}},
		{"structured with a schema id", "\x00\x00\x00\x00\x07" + envelope, `a"b`, []string{"content-type", structured}},
		{"no id", envelope, "", []string{"outbox_source", "shop"}},
	} {
		r := &kgo.Record{Value: []byte(c.value)}
		for i := 0; i < len(c.headers); i += 2 {
			r.Headers = append(r.Headers, kgo.RecordHeader{Key: c.headers[i], Value: []byte(c.headers[i+1])})
		}
		if got := deduplicationKey(Detect(r).Read(r)); got != c.want {
			t.Errorf("%s: key %q, want %q", c.name, got, c.want)
		}
	}
}

// deduplicationKey returns "source#id", or the id alone if there is no source.
func deduplicationKey(i Identity) string {
	if len(i.Source) == 0 || len(i.ID) == 0 {
		return string(i.ID)
	}
	return string(i.Source) + "#" + string(i.ID)
}
