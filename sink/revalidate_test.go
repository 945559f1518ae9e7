package sink

import (
	"net/http"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/sr"

	"walrelay/router"
)

func (r *running) mustPublish(rec router.Record) {
	r.t.Helper()
	to := newAcks()
	if err := r.offer(to, 0, rec); err != nil {
		r.t.Fatal(err)
	}
	if failed := to.wait(r.t, 1); len(failed) > 0 {
		r.t.Fatal(failed)
	}
}

func (r *running) mustReject(rec router.Record) {
	r.t.Helper()
	if err := r.try(0, rec); Classify(err) != Row {
		r.t.Fatalf("error %v, want a row error", err)
	}
}

func TestRetryUsesNewTopicLimitsAtOnce(t *testing.T) {
	k := startFake(t, kfake.SeedTopics(1, "t"))
	k.setLimit(t, "t", 1000)
	p := start(t, k, nil)

	large := router.Record{Topic: "t", Value: make([]byte, 2000)}
	p.mustReject(large)
	p.Revalidate()
	p.mustReject(large)
	k.setLimit(t, "t", 5000)
	p.Revalidate()
	p.mustPublish(large)

	placed := router.Record{Topic: "t", Partition: 1, Placed: true}
	p.mustReject(placed)
	if _, err := k.admin.CreatePartitions(t.Context(), 1, "t"); err != nil {
		t.Fatal(err)
	}
	p.Revalidate()
	p.mustPublish(placed)
}

// The retry is requested while a response with the old limit is in flight.
func TestRetryDuringTopicLookup(t *testing.T) {
	k := startFake(t, kfake.SeedTopics(1, "t"))
	p := start(t, k, nil)
	k.fake.ControlKey(int16(kmsg.DescribeConfigs), func(req kmsg.Request) (kmsg.Response, error, bool) {
		resp := req.ResponseKind().(*kmsg.DescribeConfigsResponse)
		resp.Resources = []kmsg.DescribeConfigsResponseResource{{
			ResourceType: kmsg.ConfigResourceTypeTopic, ResourceName: "t",
			Configs: []kmsg.DescribeConfigsResponseResourceConfig{{Name: "max.message.bytes", Value: new("1000")}},
		}}
		p.Revalidate()
		return resp, nil, true
	})
	p.mustPublish(router.Record{Topic: "t", Value: make([]byte, 2000)})
}

// The retry is requested while the reload that follows a mismatch returns the old schema.
func TestRetryDuringSchemaLookup(t *testing.T) {
	k := startFake(t, kfake.SeedTopics(1, "avro"))
	r := fakeRegistry(t)
	r.SeedSchema("avro-value", 2, 10, sr.Schema{Schema: `"long"`, Type: sr.TypeAvro})
	p := start(t, k, func(c *Config) { c.Schemas.URL = r.URL() })
	var lookups atomic.Int32
	r.Intercept(func(w http.ResponseWriter, req *http.Request) bool {
		if !strings.Contains(req.URL.Path, "/avro-value/") {
			return false
		}

		n := lookups.Add(1)
		if n > 2 {
			return false
		}
		if n == 2 {
			p.Revalidate()
		}
		_, _ = w.Write([]byte(`{"subject": "avro-value", "version": 1, "id": 99, "schema": "\"string\""}`))
		return true
	})
	p.mustPublish(router.Record{Topic: "avro", Value: []byte("1")})
}
