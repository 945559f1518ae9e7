package sink

import (
	"errors"
	"log/slog"
	"strings"
	"testing"

	"github.com/caarlos0/env/v11"
	"github.com/prometheus/client_golang/prometheus"
)

// The Go options take the same addresses as KAFKA_BROKERS.
func TestNewResolvesSchemes(t *testing.T) {
	cfg, err := env.ParseAsWithOptions[Config](env.Options{Environment: map[string]string{"KAFKA_BROKERS": "SSL://127.0.0.1:1"}})
	if err != nil {
		t.Fatal(err)
	}

	p, err := New(cfg, prometheus.NewRegistry(), slog.New(slog.DiscardHandler))
	if err != nil {
		t.Fatal(err)
	}
	defer p.Close(t.Context())

	if got := strings.Join(p.caller.seeds, ","); got != "127.0.0.1:1" || !p.cfg.TLS.Enabled || cfg.Brokers[0] != "SSL://127.0.0.1:1" {
		t.Errorf("seeds %s, TLS %v, the caller's brokers %q", got, p.cfg.TLS.Enabled, cfg.Brokers)
	}

	cfg.Brokers = []string{"SASL_SSL://127.0.0.1:1"}
	if err := errors.Join(cfg.Validate()...); err == nil || !strings.Contains(err.Error(), "set KAFKA_SASL_MECHANISM") {
		t.Errorf("SASL_SSL without a mechanism: %v", err)
	}
}
