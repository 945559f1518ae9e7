package monitor

import (
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pglogrepl"

	"walrelay/delivery"
	"walrelay/postgres/slot"
	"walrelay/postgres/state"
	"walrelay/sink"
)

// backlogSample returns a sample with so many rows, of which the oldest has waited for two minutes.
func backlogSample(rows int64) *sample {
	const lag = 2 * time.Minute
	return &sample{
		At: time.Now(), Counted: true, HasLeader: true, Pending: rows, Oldest: lag, SlotLag: &slotLag{Unconfirmed: lag, Unpublished: lag},
		Slot: &SlotState{Status: slot.Status{At: time.Now(), Slot: true, ActivePID: 7}},
	}
}

func TestCatchingUpNamesNoCause(t *testing.T) {
	resumed := Progress{Leader: true, Since: secondsAgo(1), Counts: delivery.Counts{Unsettled: 5}}
	running := Progress{Leader: true, Since: secondsAgo(600)}
	outage := sink.Refusal{Reason: sink.Unreachable, At: secondsAgo(3)}
	paused := func(s *sample) { s.Paused.Since = secondsAgo(99) }
	leaderless := func(s *sample) { s.HasLeader = false }
	blocked := func(s *sample) { s.SlotLag.Cause = slot.Stall{Text: "no standby", Lasting: true} }
	shrinks := func(s *sample) { s.GainedAt = time.Now() }

	for name, c := range map[string]struct {
		snap   Snapshot
		change func(*sample)
		cause  string // of the only action; empty if the relay is catching up
	}{
		"resumed":                   {snap: Snapshot{Progress: resumed}},
		"sampled during the pause":  {snap: Snapshot{Progress: resumed, UnpausedAt: new(secondsAgo(-9))}, change: paused},
		"old WAL is decoded":        {snap: Snapshot{Progress: resumed}, change: func(s *sample) { s.SlotLag.Cause.Text = "a large transaction" }},
		"Kafka is back":             {snap: Snapshot{Progress: running, KafkaSince: secondsAgo(2), OldestInFlight: 50 * time.Second, LastRejection: outage}},
		"cleared since the sample":  {snap: Snapshot{Progress: Progress{Leader: true, Published: 100}}},
		"switches the mode":         {snap: Snapshot{Progress: Progress{Since: secondsAgo(1)}, Switching: true, DownSince: new(secondsAgo(1))}},
		"has taken the lock":        {snap: Snapshot{Phase: "copying"}, change: leaderless},
		"backlog shrinks":           {snap: Snapshot{Progress: running}, change: shrinks},
		"standby sees it shrink":    {snap: Snapshot{Standby: true}, change: shrinks},
		"standby finds the lock":    {snap: Snapshot{Standby: true, Progress: Progress{LastContact: secondsAgo(-9)}}, change: leaderless},
		"standby sees no progress":  {snap: Snapshot{Standby: true}, cause: "the leader has not confirmed it"},
		"unsettled rows, no lock":   {snap: Snapshot{Progress: Progress{Leader: true, Counts: resumed.Counts}}, cause: "working through a backlog"},
		"a lock was seen":           {Snapshot{Progress: running, LockedRow: &delivery.LockedRow{Since: secondsAgo(9)}}, shrinks, "a lock keeps"},
		"Kafka is down":             {Snapshot{Progress: resumed, KafkaErr: errors.New("refused")}, shrinks, "Kafka is unreachable"},
		"Kafka does not respond":    {Snapshot{Progress: running, OldestInFlight: 20 * time.Second}, shrinks, "kafka does not respond"},
		"paused since the sample":   {snap: Snapshot{PausedSince: new(time.Now())}, change: leaderless, cause: "Paused since"},
		"a standby blocks the slot": {Snapshot{Progress: resumed}, blocked, "no standby"},
	} {
		sampled := backlogSample(100)
		if c.change != nil {
			c.change(sampled)
		}

		s := statusOf(c.snap, sampled)
		switch {
		case c.cause == "" && (!s.CatchingUp || len(s.ToDo) > 0 || !*s.HasLeader):
			t.Errorf("%s: catching up is %t, and the actions are %v", name, s.CatchingUp, s.ToDo)
		case c.cause != "" && (s.CatchingUp || len(s.ToDo) != 1 || !strings.Contains(s.ToDo[0].Text, c.cause)):
			t.Errorf("%s: catching up is %t, and the actions are %v, want %q", name, s.CatchingUp, s.ToDo, c.cause)
		}
	}
}

func TestGain(t *testing.T) {
	paused := backlogSample(50)
	paused.Paused = state.Pause{Since: time.Now()}
	ordinary := &sample{At: time.Now(), Counted: true, HasLeader: true, Pending: 500, Oldest: time.Second}

	for name, c := range map[string]struct {
		previous *sample
		gained   bool
	}{
		"first sample":     {new(sample), false},
		"shrinks":          {backlogSample(200), true},
		"stalled":          {backlogSample(100), false},
		"grows":            {backlogSample(50), false},
		"after a pause":    {paused, true},
		"ordinary traffic": {ordinary, false},
	} {
		if at := backlogSample(100).gainedAt(c.previous); at.IsZero() == c.gained {
			t.Errorf("%s: gained at %v", name, at)
		}
	}
}

// In both series the oldest row stays as old as it was, either because nothing publishes it, or because one transaction wrote the backlog.
func TestTrafficThatOvertakesARowIsNoCatchingUp(t *testing.T) {
	for name, c := range map[string]struct {
		pending    []int64
		catchingUp bool
	}{
		"a stuck row":         {[]int64{3, 1, 4, 2, 6, 3, 5, 2}, false},
		"a large transaction": {[]int64{900, 800, 700, 600, 500, 400, 300, 200}, true},
	} {
		last := new(sample)
		for i, rows := range c.pending {
			ago := time.Duration(len(c.pending)-1-i) * sampleInterval
			s := backlogSample(rows)
			s.At = s.At.Add(-ago)
			s.Oldest -= ago
			s.SlotLag = new(slotLag)
			s.Slot.Current = pglogrepl.LSN(rows) // the slot is current, but its lag varies too
			s.follow(last)
			last = s
		}

		for _, snap := range []Snapshot{{Progress: Progress{Leader: true, Published: 50}}, {Standby: true}} {
			if got := statusOf(snap, last).CatchingUp; got != c.catchingUp {
				t.Errorf("%s: catching up is %t where standby is %t", name, got, snap.Standby)
			}
		}
	}
}

func TestStallBlamesKafkaOnlyForALongWait(t *testing.T) {
	inFlight := delivery.Counts{InFlight: 5}
	running := Progress{Leader: true, Counts: inFlight}
	outage := sink.Refusal{Reason: sink.Unreachable, At: secondsAgo(3)}
	for want, snap := range map[string]Snapshot{
		"a new session":              {Progress: Progress{Leader: true, Since: secondsAgo(1), Counts: inFlight, SessionError: &Failure{Text: "refused"}}},
		"only just become reachable": {Progress: running, OldestInFlight: time.Hour, LastRejection: outage, KafkaSince: secondsAgo(1)},
		"only just begun":            {Phase: "copying", UnpausedAt: new(secondsAgo(1))},
		"has read them":              {Progress: running, OldestInFlight: 8 * time.Second, LastAck: secondsAgo(1)},
		"awaits their":               {Progress: running, OldestInFlight: time.Millisecond},
		"kafka does not respond":     {Progress: running, OldestInFlight: time.Minute},
	} {
		if got := stallCause(snap, nil); !strings.Contains(got, want) {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}

func TestGapBetweenSessionsIsNoLackOfALeader(t *testing.T) {
	for seconds, reported := range map[time.Duration]bool{1: false, 20: true} {
		s := statusOf(Snapshot{DownSince: new(secondsAgo(seconds))}, new(sample))
		if strings.Contains(fmt.Sprint(s.ToDo), NoLeader) != reported {
			t.Errorf("after %d s, the actions are %v", seconds, s.ToDo)
		}
	}

	if s := statusOf(Snapshot{DownSince: new(secondsAgo(60))}, &sample{AfterOutage: true}); len(s.ToDo) > 0 {
		t.Errorf("while the relays reconnect, the actions are %v", s.ToDo)
	}
}

func TestSlotIsShownBeforeItIsSampled(t *testing.T) {
	if s := statusOf(Snapshot{Progress: Progress{Leader: true}}, &sample{HasLeader: true}); s.Slot == nil {
		t.Error("a streaming relay has no slot")
	}
}

func TestKafkaIsNotBlamedBeforeTheFirstRequest(t *testing.T) {
	if s := statusOf(Snapshot{KafkaErr: fmt.Errorf("kafka: %w", sink.ErrUntried)}, nil); s.Ready || len(s.ToDo) > 0 {
		t.Errorf("ready is %t, and the actions are %v", s.Ready, s.ToDo)
	}
}
