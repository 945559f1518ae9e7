package sink

import (
	"errors"
	"net/http"
	"testing"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kmsg"

	"walrelay/sink/registry"
)

// orderPrefix is the wire format prefix of orderSchema.
const orderPrefix = "\x00\x00\x00\x01\x02"

func TestQueuedRecordsAreSerializedAndValidated(t *testing.T) {
	t.Parallel()
	k := startFake(t, kfake.SeedTopics(1, "orders"))
	r := fakeRegistry(t)
	queued := make(chan struct{})
	r.Intercept(func(http.ResponseWriter, *http.Request) bool { <-queued; return false })
	p := start(t, k, func(c *Config) { c.Schemas = registry.Config{URL: r.URL(), Check: true} })
	p.mustQueue(0, "orders", "k", `{"id": 1}`)
	p.mustQueue(1, "orders", "k", `{"sum": 2}`)
	p.mustQueue(2, "orders", "k", `{"id": 3}`)
	close(queued)

	failed := p.acks.wait(t, 3)
	if failed[0] != nil || failed[1] == nil || failed[2] == nil {
		t.Fatalf("failures: %v, want the invalid record and its successor", failed)
	}
	if got, want := string(k.read(t, "orders", 1)[0][0].Value), orderPrefix+`{"id": 1}`; got != want {
		t.Errorf("value %q, want %q", got, want)
	}
	if row, ok := errors.AsType[*RowError](p.produceOrQueue(3, "orders", "k", `{"sum": 2}`)); !ok || row.Reason != NoSchema {
		t.Errorf("second attempt of the invalid record: %v, want a schema error", row)
	}
	if n := k.end(t, "orders"); n != 1 {
		t.Errorf("%d records on the topic, want 1", n)
	}
}

func TestTrialRecordIsSerializedOnce(t *testing.T) {
	t.Parallel()
	k := startFake(t, kfake.SeedTopics(1, "orders"))
	r := fakeRegistry(t)
	k.fake.Fault(kfake.Fault{Keys: []kmsg.Key{kmsg.Produce}, Err: kerr.TopicAuthorizationFailed, Count: 2})

	p := start(t, k, func(c *Config) { c.Schemas = registry.Config{URL: r.URL(), Check: true} })
	for token := uint64(0); ; token++ {
		p.mustQueue(token, "orders", "k", `{"id": 1}`)
		if p.acks.wait(t, int(token)+1)[token] == nil {
			break
		}
	}

	if got, want := string(k.read(t, "orders", 1)[0][0].Value), orderPrefix+`{"id": 1}`; got != want {
		t.Errorf("value %q, want %q", got, want)
	}
}
