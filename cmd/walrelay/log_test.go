package main

import (
	"strings"
	"testing"
	"time"

	"walrelay/internal/app/config"
)

func TestLoggedDurationsHaveUnits(t *testing.T) {
	for _, format := range []string{"json", "text"} {
		var out strings.Builder
		newLogger(config.Log{Format: format}, &out).Info("again", "after", 1500*time.Millisecond)
		if !strings.Contains(out.String(), "1.5s") {
			t.Errorf("%s: %s", format, out.String())
		}
	}
}
