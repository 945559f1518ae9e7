package relay

import (
	"context"
	"errors"
	"log/slog"
	"net"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5/pgtype"
	"github.com/prometheus/client_golang/prometheus"
	"github.com/twmb/franz-go/pkg/kgo"

	"walrelay/outbox"
)

// The sink never sees a record that the router stops expanding, but its metric must count it.
func TestOversizedExpansionCountsAsRefused(t *testing.T) {
	registry := prometheus.NewRegistry()
	o := DefaultOptions()
	o.Database = "postgres://localhost/shop"
	o.Kafka.Brokers = []string{"kafka:9092"}
	o.KafkaOpts = []kgo.Opt{kgo.Dialer(func(context.Context, string, string) (net.Conn, error) { return nil, errors.New("no network") })}
	o.Kafka.MaxMessageBytes = 1024
	o.Router.Format = "debezium"
	o.Router.Topic = "{aggregate_type}"
	o.Router.ValueConverter = "json"
	o.Router.ExpandJSON = "true"
	o.Registry = registry
	o.Log = slog.New(slog.DiscardHandler)

	r, err := New(o)
	if err != nil {
		t.Fatal(err)
	}
	defer r.host.closeProducer(t.Context())

	payload := `{"a":[{"` + strings.Repeat("n", 100) + `":1}` + strings.Repeat(",{}", 100) + "]}"
	for _, aggregate := range []string{"Order", "not a topic"} { // an unroutable row does not count
		ev := outbox.Event{AggregateType: []byte(aggregate), EventType: []byte("Created"), Payload: []byte(payload), PayloadType: pgtype.JSONOID}
		if err := r.deps.Publisher.Publish(&ev, 1, nil); err == nil {
			t.Fatalf("%s: the event was accepted", aggregate)
		}
	}

	families, err := registry.Gather()
	if err != nil {
		t.Fatal(err)
	}

	refused := map[string]float64{}
	for _, family := range families {
		if family.GetName() == "walrelay_sink_records_refused_total" {
			for _, m := range family.GetMetric() {
				refused[m.GetLabel()[0].GetValue()] = m.GetCounter().GetValue()
			}
		}
	}
	if len(refused) != 1 || refused["too_large"] != 1 {
		t.Errorf("refused records: %v, want one that is too_large", refused)
	}
}
