package replication

import (
	"testing"
	"time"
)

func TestOutageBeginsWithTheSilence(t *testing.T) {
	for silence, want := range map[time.Duration]time.Duration{pingAfter: 0, 36 * time.Second: 36 * time.Second} {
		var src Source
		src.status.Store(&State{Phase: PhaseStreaming, LastMessage: time.Now().Add(-silence)})
		src.status.setPhase(PhaseStopped)
		if got := time.Since(src.State().ActiveUntil); got < want || got >= want+pingAfter {
			t.Errorf("after a silence of %v, the outage has lasted %v", silence, got)
		}
	}
}

func TestWaitingForKafkaIsNoSilence(t *testing.T) {
	var src Source
	src.status.Store(&State{Phase: PhaseStreaming, LastMessage: time.Now().Add(-time.Hour), full: true})
	src.status.setPhase(PhaseStopped)
	if got := time.Since(src.State().ActiveUntil); got >= time.Hour {
		t.Errorf("the outage has lasted %v, although the session has only just ended", got)
	}
}
