package monitor

import (
	"errors"
	"log/slog"
	"strings"
	"testing"
	"time"

	"walrelay/postgres/deadletter"
	"walrelay/postgres/slot"
	"walrelay/sink"
)

// doctor recognizes a stopped relay by its last error, so that must not wait for the monitor's next observation.
func TestLastError(t *testing.T) {
	now := time.Now()
	earlier := &Failure{Text: "connection lost", At: now.Add(-time.Hour)}
	latest := &Failure{Text: "disk full", At: now}
	swept := &Failure{Reason: ReasonSwept, Text: "rows were missed", At: now}

	for name, c := range map[string]struct {
		observed, current *Failure
		rejection         sink.Refusal
		want              string
	}{
		"no error":           {},
		"first error":        {current: latest, want: "disk full"},
		"another error":      {observed: earlier, current: latest, want: "disk full"},
		"recovered":          {observed: earlier, want: "connection lost"},
		"restart on purpose": {observed: earlier, current: swept, want: "connection lost"},
		"earlier rejection":  {current: latest, rejection: sink.Refusal{Text: "too large", At: earlier.At}, want: "disk full"},
		"later rejection":    {current: earlier, rejection: sink.Refusal{Text: "too large", At: now}, want: "too large"},
	} {
		t.Run(name, func(t *testing.T) {
			r := &constantRelay{Snapshot{Progress: Progress{SessionError: c.observed}}}
			m := New(Target{Slot: &slot.Manager{Names: slot.NewNames("walrelay", "walrelay")}}, r, slog.New(slog.DiscardHandler))
			m.observeProgress()

			r.snap.Progress.SessionError = c.current
			r.snap.LastRejection = c.rejection

			got := ""
			if last := m.Status().Last; last != nil {
				got = last.Text
			}
			if got != c.want {
				t.Errorf("the last error is %q, want %q", got, c.want)
			}
		})
	}
}

// The recovery from a dropped column polls for a while, and needs the slot afterwards.
func TestUnreadSlotIsNotDroppedUnconditionally(t *testing.T) {
	got := unreadSlotToDo("walrelay", false)
	if !strings.HasSuffix(got.Text, "drop it unless the relay polls only temporarily") || got.Command != "walrelay slot drop" {
		t.Errorf("the advice is %q", got)
	}

	got = unreadSlotToDo("walrelay", true)
	if strings.Contains(got.Text+got.Command, "drop") {
		t.Errorf("the advice for the only copy of events is %q", got)
	}
}

func TestErrorIsOverOnlyAfterARecovery(t *testing.T) {
	now := time.Now()
	earlier := now.Add(-time.Minute)
	for name, c := range map[string]struct {
		snap Snapshot
		over bool
	}{
		"recovered":         {Snapshot{}, true},
		"new session":       {Snapshot{Progress: Progress{Since: now.Add(time.Hour)}}, false},
		"no session":        {Snapshot{DownSince: &earlier}, false},
		"still unreachable": {Snapshot{KafkaErr: errors.New("connection refused")}, false},
		"records wait":      {Snapshot{OldestInFlight: time.Minute}, false},
	} {
		c.snap.LastRejection = sink.Refusal{Reason: sink.Unreachable, Text: "connection refused", At: earlier}
		m := New(Target{Slot: &slot.Manager{Names: slot.NewNames("walrelay", "walrelay")}}, &constantRelay{c.snap}, slog.New(slog.DiscardHandler))
		if last := m.Status().Last; last.Over != c.over || last.Server != Kafka {
			t.Errorf("%s: %+v", name, last)
		}
	}
}

func TestChangeOfModeIsNoLackOfALeader(t *testing.T) {
	for _, switching := range []bool{true, false} {
		target := Target{Slot: &slot.Manager{Names: slot.NewNames("walrelay", "walrelay")}}
		m := New(target, &constantRelay{Snapshot{Switching: switching}}, slog.New(slog.DiscardHandler))
		m.running.Store(true)
		m.latest.Store(&sample{At: time.Now()})

		if s := m.Status(); *s.HasLeader != switching || (len(s.ToDo) == 0) != switching {
			t.Errorf("switching %t: has a leader %t, to do %v", switching, *s.HasLeader, s.ToDo)
		}
	}
}

func TestResolvedErrorIsNotTheCauseOfAnOutage(t *testing.T) {
	ago := func(seconds time.Duration) time.Time { return time.Now().Add(-seconds * time.Second) }
	failure := &Failure{Text: "disk full", At: ago(100)}
	for name, c := range map[string]struct {
		snap  Snapshot
		cause bool
	}{
		"a later session is silent": {Snapshot{LastMessage: ago(40)}, false},
		"a later session has ended": {Snapshot{DownSince: new(ago(40))}, false},
		"no session has worked":     {Snapshot{DownSince: new(ago(101))}, true},
	} {
		c.snap.SourceErr = errors.New("not streaming")
		c.snap.Progress.SessionError = failure
		if reason := statusOf(c.snap, nil).Reason; strings.Contains(reason, failure.Text) != c.cause {
			t.Errorf("%s: the reason is %q", name, reason)
		}
	}
}

func TestLagOfAPauseIsNoProblemOfTheNewStream(t *testing.T) {
	for age, reported := range map[time.Duration]bool{time.Second: false, 20 * time.Second: true} {
		snap := Snapshot{Progress: Progress{Leader: true, Since: time.Now().Add(-age)}}
		reading := &SlotState{Status: slot.Status{At: time.Now(), Slot: true, ActivePID: 7}}
		s := statusOf(snap, &sample{HasLeader: true, Slot: reading, SlotLag: &slotLag{Unconfirmed: time.Hour}})
		if (len(s.ToDo) > 0) != reported || (s.LagSeconds != nil) != reported {
			t.Errorf("after streaming for %v, the lag is %v, and the actions are %v", age, s.LagSeconds, s.ToDo)
		}
	}
}

func TestDeadLetterShowsItsError(t *testing.T) {
	s := sample{FirstPoison: deadletter.Poison{EventID: "7", Topic: "orders", Error: "the headers are\n    no object"}}
	if got, want := s.firstPoisonText(1), ": event 7 for topic orders (the headers are no object)"; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}
