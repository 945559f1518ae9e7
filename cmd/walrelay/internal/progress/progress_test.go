package progress

import (
	"testing"
	"time"
)

func TestProgress(t *testing.T) {
	var m meter
	at := time.Unix(1000, 0)
	for i := range 100 { // 50 per second, then 500
		done := int64(10 * i)
		if i > 50 {
			done = int64(500 + 100*(i-50))
		}
		m.sample(at, done)
		at = at.Add(sampleInterval)
	}

	if text := m.describe(10_400); text != "5400 of 10400 events (51 %), 500/s, 10s left" {
		t.Error(text)
	}

	for range maxSamples {
		m.sample(at, 5400)
	}
	if text := m.describe(10_400); text != "5400 of 10400 events (51 %), waiting for kafka" {
		t.Error(text)
	}
}
