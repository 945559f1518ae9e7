package monitor

import (
	"errors"
	"maps"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	dto "github.com/prometheus/client_model/go"
)

func TestPauseMetrics(t *testing.T) {
	var paused sample
	paused.Paused.Since = time.Now()
	paused.Paused.Topics = map[string]time.Time{"a": {}, "b": {}}
	for s, want := range map[*sample][2]float64{{}: {0, 0}, &paused: {1, 2}} {
		metrics := make(chan prometheus.Metric, 100)
		emitter(metrics).sample(s, 0)
		close(metrics)

		got := [2]float64{-1, -1}
		for metric := range metrics {
			var m dto.Metric
			if err := metric.Write(&m); err != nil {
				t.Fatal(err)
			}

			switch metric.Desc() {
			case pausedDesc:
				got[0] = m.GetGauge().GetValue()
			case pausedTopicsDesc:
				got[1] = m.GetGauge().GetValue()
			}
		}
		if got != want {
			t.Errorf("paused relay and topics: got %v, want %v", got, want)
		}
	}
}

func TestOldFiguresOfAnotherReplicasTableAreNotExported(t *testing.T) {
	s := &sample{At: time.Now().Add(-time.Minute), Counted: true, Pending: 1, Oldest: time.Millisecond, HasLeader: true, Elsewhere: true}
	lag := new(Monitor).lag(s)
	metrics := make(chan prometheus.Metric, 100)
	emitter(metrics).sample(s, lag)
	if lag != s.Oldest || len(metrics) != 1 || (<-metrics).Desc() != leaderDesc {
		t.Errorf("got a lag of %v and other metrics than outbox_led", lag)
	}
}

func TestFailedQueryAffectsOnlyItsOwnMetrics(t *testing.T) {
	exported := func(s sample) map[*prometheus.Desc]bool {
		metrics := make(chan prometheus.Metric, 100)
		all := map[*prometheus.Desc]bool{}
		emitter(metrics).sample(&s, 0)
		close(metrics)
		for metric := range metrics {
			all[metric.Desc()] = true
		}
		return all
	}

	whole := sample{Counted: true, Pending: 1000, Slot: new(SlotState)}
	for f, absent := range map[figure][]*prometheus.Desc{
		tableDescription: nil,
		backlogSize:      {pendingDesc},
		storedState:      {pausedDesc, pausedTopicsDesc},
		deadLetterCounts: {deadLetterReasonDesc, awaitingTopicDesc},
	} {
		s := whole
		want := exported(whole)
		s.Failed[f] = errors.New("timeout")
		for _, d := range absent {
			delete(want, d)
		}
		if got := exported(s); !maps.Equal(got, want) {
			t.Errorf("%s: got %v, want %v", figureNames[f], got, want)
		}
	}
}

func TestSampleOutlivesASlowSuccessor(t *testing.T) {
	var m Monitor
	m.running.Store(true)
	m.latest.Store(&sample{At: time.Now().Add(-idleSampleInterval - 30*time.Second)})
	for _, sampling := range []bool{true, false} {
		m.sampling.Store(sampling)
		if current := m.current() != nil; current != sampling {
			t.Errorf("sampling: %v, current: %v", sampling, current)
		}
	}
}
