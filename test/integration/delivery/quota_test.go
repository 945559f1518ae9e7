package delivery

import (
	"fmt"
	"strings"
	"testing"

	"github.com/twmb/franz-go/pkg/kadm"

	"walrelay/test/harness"
	"walrelay/test/integration/fixture"
)

func TestQuotaThrottlingIsReported(t *testing.T) {
	t.Parallel()
	f := fixture.New(t, fixture.Set("KAFKA_COMPRESSION", "none"))
	if !f.Kafka.Real {
		harness.Skip(t, t.Name(), "kfake does not enforce quotas")
	}

	f.Setenv("KAFKA_CLIENT_ID", f.Service)
	altered, err := kadm.NewClient(f.Kafka.Client(t)).AlterClientQuotas(t.Context(), []kadm.AlterClientQuotaEntry{{
		Entity: kadm.ClientQuotaEntity{{Type: "client-id", Name: &f.Service}},
		Ops:    []kadm.AlterClientQuotaOp{{Key: "producer_byte_rate", Value: 10_000}},
	}})
	if err != nil || altered[0].Err != nil {
		t.Fatal(err, altered)
	}

	r := f.Relay(t).Ready(t)
	fixture.Await(t, "the warning", func() bool {
		f.DB.Exec(t, "INSERT INTO outbox (aggregate_type, aggregate_id, event_type, payload) VALUES ('Order', '1', 'Created', to_jsonb(repeat('x', 30000)))")
		f.Settled(t)
		return strings.Contains(r.Log(), "kafka is throttling the relay")
	})
	fixture.Contains(t, fmt.Sprint(r.Status().ToDo), "Kafka has been throttling the relay")
	if seconds := r.Metric(t, "walrelay_sink_throttled_seconds_total"); seconds <= 0 {
		t.Errorf("throttled for %v s", seconds)
	}
}
