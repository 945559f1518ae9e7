package relay

import (
	"errors"
	"log/slog"
	"slices"
	"testing"
	"time"

	"walrelay/delivery"
	"walrelay/sink/topicdelay"
)

// A transaction with rejected records cannot be aborted either, so dead letters would only delay the recovery.
func TestExactlyOnceDoesNotDivertATopicWithTooFewReplicas(t *testing.T) {
	unavailable := map[string]error{
		"leaderless":    errors.New("partition 0 has no leader"),
		"misconfigured": &topicdelay.TooFewReplicas{Replicas: 1, MinInSync: 2},
	}

	for mode, want := range map[Delivery][]string{
		AtLeastOnce: {"leaderless", "misconfigured"},
		ExactlyOnce: {"leaderless"},
	} {
		began := time.Now().Add(-time.Hour)
		p := &partitionMonitor{
			diversion: new(delivery.Diversion),
			wait:      time.Minute,
			log:       slog.New(slog.DiscardHandler),
			delivery:  mode,
			since:     map[string]time.Time{"leaderless": began, "misconfigured": began},
		}

		p.divert(unavailable)
		if !slices.Equal(p.diverted, want) {
			t.Errorf("%s: %v are diverted, want %v", mode, p.diverted, want)
		}
	}
}
