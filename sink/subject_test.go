package sink

import (
	"errors"
	"fmt"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/sr"

	"walrelay/router"
	"walrelay/sink/registry"
)

func avroRecord(name string) sr.Schema {
	return sr.Schema{Schema: fmt.Sprintf(`{"type": "record", "name": %q, "fields": [{"name": "n", "type": "int"}]}`, name)}
}

func typedRecord(eventType, value string) router.Record {
	return router.Record{Topic: "t", Key: []byte("k"), Value: []byte(value), EventType: []byte(eventType), AggregateType: []byte("shop")}
}

func TestSubjectStrategiesAndVersions(t *testing.T) {
	t.Parallel()
	r := fakeRegistry(t)
	r.SeedSchema("t-value", 1, 1, avroRecord("Old"))
	r.SeedSchema("t-value", 2, 2, avroRecord("New"))
	r.SeedSchema("shop.Paid", 1, 3, avroRecord("shop.Paid"))
	r.SeedSchema("t-Paid", 1, 4, avroRecord("Paid"))
	r.SeedSchema("proto", 1, 5, sr.Schema{Type: sr.TypeProtobuf, Schema: `syntax = "proto3"; message Created {} message Paid { int32 n = 1; }`})
	r.SeedSchema("union", 1, 6, sr.Schema{Schema: `["Old", "shop.Paid"]`,
		References: []sr.SchemaReference{{Name: "Old", Subject: "t-value", Version: 1}, {Name: "shop.Paid", Subject: "shop.Paid", Version: 1}}})

	for _, c := range []struct {
		cfg           registry.Config
		eventType     string
		want, wantErr string // want starts at the last byte of the schema id
	}{
		{registry.Config{}, "Paid", "\x02\x02", ""},
		{registry.Config{Version: "1"}, "Paid", "\x01\x02", ""},
		{registry.Config{Version: "9, t-value=1"}, "Paid", "\x01\x02", ""},
		{registry.Config{Version: "other=1"}, "Paid", "\x02\x02", ""},
		{registry.Config{Version: "3"}, "Paid", "", "version 3 of subject t-value"},
		{registry.Config{Subject: "{record}", Record: "{aggregate_type}.{event_type}"}, "Paid", "\x03\x02", ""},
		{registry.Config{Subject: "{topic}-{record}"}, "Paid", "\x04\x02", ""},
		{registry.Config{Subject: "{topic}-{record}"}, "Lost", "", "subject t-Lost is not in"},
		{registry.Config{Subject: "{record}"}, "a/b", "", "not a valid record name"},
		{registry.Config{Subject: "proto", Record: "{event_type}"}, "Paid", "\x05\x02\x02\x08\x01", ""},
		{registry.Config{Subject: "proto", Record: "{event_type}"}, "Lost", "", `no message "Lost"`},
		{registry.Config{Subject: "proto", Record: "{event_type}"}, "", "", "not a valid record name"},
		{registry.Config{Subject: "union", Record: "{event_type}"}, "Paid", "\x06\x02\x02", ""},
	} {
		t.Run("", func(t *testing.T) {
			k := startFake(t, kfake.SeedTopics(1, "t"))
			p := start(t, k, func(cfg *Config) { cfg.Schemas = c.cfg; cfg.Schemas.URL = r.URL() })
			if err := p.try(0, typedRecord(c.eventType, `{"n": 1}`)); err != nil || c.wantErr != "" {
				if c.wantErr == "" || Classify(err) != Row || !strings.Contains(err.Error(), c.wantErr) {
					t.Errorf("error %v, want %q", err, c.wantErr)
				}
			} else if got := string(k.read(t, "t", 1)[0][0].Value); got != "\x00\x00\x00\x00"+c.want {
				t.Errorf("value %q, want %q", got, c.want)
			}
		})
	}
}

func TestRecordNameQueuedDuringLookup(t *testing.T) {
	t.Parallel()
	k := startFake(t, kfake.SeedTopics(1, "t"))
	r := fakeRegistry(t)
	r.SeedSchema("A", 1, 1, avroRecord("A"))
	r.SeedSchema("B", 1, 2, avroRecord("B"))
	started := make(chan struct{})
	queued := make(chan struct{})
	block := sync.OnceFunc(func() { close(started); <-queued })
	r.Intercept(func(http.ResponseWriter, *http.Request) bool { block(); return false })

	p := start(t, k, func(c *Config) { c.Schemas = registry.Config{URL: r.URL(), Subject: "{record}"} })
	for token, name := range []string{"A", "B", "A"} {
		e := p.Acquire()
		e.Record = typedRecord(name, `{"n": 1}`)
		if err := p.Produce(e, p.acks, uint64(token)); !errors.Is(err, ErrPending) || !p.Queue(e, p.acks, uint64(token)) {
			t.Errorf("record %d was not queued: %v", token, err)
		}
		<-started
	}

	close(queued)
	for i, record := range k.read(t, "t", 3)[0] {
		if want := []byte{1, 2, 1}[i]; record.Value[4] != want {
			t.Errorf("record %d has schema %d, want %d", i, record.Value[4], want)
		}
	}
}

func TestMismatchRefreshesOnceThenNamesTheField(t *testing.T) {
	t.Parallel()
	k := startFake(t, kfake.SeedTopics(1, "t"))
	r := fakeRegistry(t)
	r.SeedSchema("t-value", 1, 1, avroRecord("A"))
	var requests atomic.Int32
	r.Intercept(func(http.ResponseWriter, *http.Request) bool { requests.Add(1); return false })
	p := start(t, k, func(c *Config) { c.Schemas = registry.Config{URL: r.URL(), Refresh: time.Hour} })
	p.send(0, "t", "k", `{"n": 1}`)
	err := p.try(1, typedRecord("A", `{"n": 1, "extra": 2}`))
	if Classify(err) != Row || !strings.Contains(err.Error(), `"/extra"`) || requests.Load() != 2 {
		t.Errorf("%v after %d requests, want a row error for /extra after 2", err, requests.Load())
	}
}
