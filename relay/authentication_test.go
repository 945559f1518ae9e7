package relay

import (
	"testing"
	"time"
)

func TestAuthenticationIsRetriedOnlyDuringARotation(t *testing.T) {
	var g authGrace
	start := time.Now()
	for _, step := range []struct {
		name      string
		connected bool
		at        time.Duration
		want      retryPolicy
	}{
		{"the password never worked", false, 0, exit},
		{"a rotation begins", true, time.Hour, retryLater},
		{"within the grace period", false, time.Hour + 299*time.Second, retryLater},
		{"after the grace period", false, time.Hour + 5*time.Minute, exit},
		{"the next rotation", true, 2 * time.Hour, retryLater},
	} {
		if step.connected {
			if err := g.connected(t.Context(), nil); err != nil {
				t.Fatal(err)
			}
		}
		if got := g.rejected(start.Add(step.at)); got != step.want {
			t.Errorf("%s: policy %d, want %d", step.name, got, step.want)
		}
	}
}
