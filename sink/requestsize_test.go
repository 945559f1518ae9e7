package sink

import (
	"testing"

	"walrelay/sink/auth"
)

func TestRequestBytes(t *testing.T) {
	for name, c := range map[string]struct {
		cfg  Config
		want int32
	}{
		"small buffer":    {Config{BufferBytes: 2 << 20}, 1_020_000},
		"default buffer":  {Config{BufferBytes: 10 << 20}, 2 << 20},
		"large buffer":    {Config{BufferBytes: 64 << 20}, 4 << 20},
		"Event Hubs host": {Config{BufferBytes: 64 << 20, Brokers: []string{"shop.servicebus.windows.net:9093"}}, 1_020_000},
		"Event Hubs user": {Config{BufferBytes: 64 << 20, SASL: auth.SASLConfig{Username: "$ConnectionString"}}, 1_020_000},
		"explicit":        {Config{MaxRequestBytes: 8 << 20}, 8 << 20},
		"below one batch": {Config{MaxRequestBytes: 1}, 1_016_396},
	} {
		if got := c.cfg.requestBytes(1_000_012); got != c.want {
			t.Errorf("%s: %d, want %d", name, got, c.want)
		}
	}
}
