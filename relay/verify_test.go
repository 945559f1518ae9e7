package relay

import (
	"context"
	"errors"
	"log/slog"
	"net"
	"testing"

	"github.com/twmb/franz-go/pkg/kgo"

	"walrelay/postgres/table"
)

// With these settings, any other standby checks its privileges on walrelay_state.
func TestRelayWithoutOwnTablesDoesNotVerifyThem(t *testing.T) {
	o := DefaultOptions()
	o.Database = "postgres://localhost/shop"
	o.Kafka.Brokers = []string{"kafka:9092"}
	o.KafkaOpts = []kgo.Opt{kgo.Dialer(func(context.Context, string, string) (net.Conn, error) { return nil, errors.New("no network") })}
	o.Relay.Mode = Polling
	o.Relay.ExistingRows = SkipRows
	o.Internal.NoOwnTables = true
	o.Log = slog.New(slog.DiscardHandler)

	r, err := New(o)
	if err != nil {
		t.Fatal(err)
	}
	defer r.host.closeProducer(t.Context())

	// Without a connection, any statement panics.
	if err := r.fitness.verifier.verifyTables(t.Context(), nil, table.Info{}); err != nil {
		t.Error(err)
	}
}
