package sink

import (
	"testing"
	"time"
)

func TestBackoffStaysInItsBounds(t *testing.T) {
	for failures := range 100 {
		if d := backoff(failures); d < 40*time.Millisecond || d > 1200*time.Millisecond {
			t.Errorf("after %d failures: %v", failures, d)
		}
	}

	if d := backoff(1); d > 60*time.Millisecond {
		t.Errorf("first: %v", d)
	}
	if d := backoff(50); d < 800*time.Millisecond {
		t.Errorf("last: %v", d)
	}
}
