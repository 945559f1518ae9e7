package monitor

import (
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"testing"
	"time"

	"walrelay/checkpoint"
	"walrelay/delivery"
	"walrelay/postgres"
	"walrelay/postgres/slot"
	"walrelay/postgres/table"
	"walrelay/sink"
)

func TestQueueClock(t *testing.T) {
	start := time.Now()
	for name, c := range map[string]struct {
		readings [][2]uint64 // of the producer and the consumer, ten seconds apart
		want     int
	}{
		"idle":                       {[][2]uint64{{5, 5}, {5, 5}, {5, 5}}, 0},
		"busy, but keeping up":       {[][2]uint64{{5, 1}, {9, 6}, {20, 10}}, 0},
		"new WAL after an idle hour": {[][2]uint64{{5, 5}, {5, 5}, {9, 5}}, 0},
		"stalled":                    {[][2]uint64{{5, 5}, {6, 5}, {6, 5}, {6, 5}}, 20},
		"advancing, but too slowly":  {[][2]uint64{{10, 0}, {20, 5}, {30, 10}, {40, 15}}, 20},
		"caught up":                  {[][2]uint64{{10, 0}, {20, 0}, {20, 20}}, 0},
		"failover to a shorter WAL":  {[][2]uint64{{90, 0}, {10, 5}, {15, 12}}, 0},
	} {
		var clock queueClock
		var got time.Duration
		for i, r := range c.readings {
			at := start.Add(time.Duration(i) * 10 * time.Second)
			clock.observe(at, r[0], r[1])
			got = clock.age(at, r[1])
		}
		if int(got.Seconds()) != c.want {
			t.Errorf("%s: %v, want %d s", name, got, c.want)
		}
	}

	var long queueClock
	for i := range 100_000 {
		long.observe(start.Add(time.Duration(i)*time.Second), uint64(i+1), 0)
	}
	if got := long.age(start.Add(100_000*time.Second), 0); got != 100_000*time.Second || len(long.marks) > maxMarks {
		t.Errorf("a long stall: %v with %d marks", got, len(long.marks))
	}
}

func TestSlotLagIsMeasuredOnlyIfEventsCanWaitInTheSlot(t *testing.T) {
	streaming := Snapshot{Progress: Progress{Leader: true}}
	polling := Snapshot{Progress: Progress{Leader: true}, Poll: new(Poll)}
	for name, c := range map[string]struct {
		db       sampler
		snap     Snapshot
		pid      int32
		measured bool
	}{
		"streaming":                    {sampler{}, streaming, 7, true},
		"standby of a streaming relay": {sampler{}, Snapshot{Standby: true}, 7, true},
		"fallback to polling":          {sampler{}, polling, 0, false},
		"standby of a polling relay":   {sampler{}, Snapshot{Standby: true}, 0, false},
		"polling only, with old slot":  {sampler{pollingOnly: true, deletesRows: true}, polling, 0, false},
		"keep, not streaming":          {sampler{outbox: table.Outbox{AfterPublish: checkpoint.Keep}}, Snapshot{}, 0, true},
		"deleted rows, not streaming":  {sampler{deletesRows: true}, Snapshot{Standby: true}, 0, true},
	} {
		s := sample{Slot: &SlotState{Status: slot.Status{At: time.Now(), Current: 9, ConfirmedFlush: 5, ActivePID: c.pid}}}
		if err := c.db.measureSlot(t.Context(), &s, c.snap); err != nil || (s.SlotLag != nil) != c.measured {
			t.Errorf("%s: %+v, %v", name, s.SlotLag, err)
		}
	}
}

// statusOf returns the status of a relay whose last sample is s, which may be nil.
func statusOf(snap Snapshot, s *sample) Status {
	m := New(Target{Slot: &slot.Manager{Names: slot.NewNames("walrelay", "walrelay")}}, constantRelay{snap}, slog.New(slog.DiscardHandler))
	m.running.Store(true)
	if s != nil {
		s.At = time.Now()
		f := new(sampler).knownInputs(s, snap)
		if s.Counted {
			f.source = inTable
			f.table = waiting{s.Pending, s.Oldest}
			f.dated = true
		}

		f.watched = true
		s.setBacklog(chooseLag(f))
		m.latest.Store(s)
	}
	return m.Status()
}

type constantRelay struct{ snap Snapshot }

func (r constantRelay) Progress() Progress { return r.snap.Progress }
func (r constantRelay) Snapshot() Snapshot { return r.snap }

func TestStalledStream(t *testing.T) {
	const lag = 2 * time.Minute
	cause := slot.Stall{Text: "a large transaction", Remedy: "wait"}
	for name, c := range map[string]struct {
		walOnly     bool
		lag         slotLag
		inFlight    int
		ready       bool
		backlog     string
		explanation bool
	}{
		"keep":                          {true, slotLag{lag, lag, 0, cause}, 0, false, "unknown", true},
		"keep, with events in flight":   {true, slotLag{lag, lag, 0, cause}, 3, false, "3 for 120 s", true},
		"keep, walrelay_state locked":   {true, slotLag{lag, 0, 0, cause}, 0, true, "0 for 0 s", true},
		"keep, ordinary lag":            {true, slotLag{Unconfirmed: 5 * time.Second, Unpublished: 5 * time.Second}, 0, true, "0 for 0 s", false},
		"mark, WAL of another database": {false, slotLag{lag, lag, 0, cause}, 0, true, "0 for 0 s", true},
	} {
		snap := Snapshot{Progress: Progress{Leader: true, Counts: delivery.Counts{InFlight: c.inFlight}}}
		reading := &SlotState{Status: slot.Status{At: time.Now(), Slot: true, ActivePID: 7}}
		s := statusOf(snap, &sample{Counted: true, HasLeader: true, WALOnly: c.walOnly, Slot: reading, SlotLag: &c.lag})
		backlog := "unknown"
		if s.Pending != nil {
			backlog = fmt.Sprintf("%d for %d s", *s.Pending, int(*s.Oldest)/60*60)
		}
		if s.Ready != c.ready || backlog != c.backlog || strings.Contains(fmt.Sprint(s.ToDo), cause.Text) != c.explanation ||
			*s.LagSeconds < c.lag.Unconfirmed.Seconds() {
			t.Errorf("%s: ready %v (%s), backlog %s, slot lag %v s, actions %v", name, s.Ready, s.Reason, backlog, *s.LagSeconds, s.ToDo)
		}
	}
}

func TestStandbyReportsNothingFromItsTimeAsLeader(t *testing.T) {
	streamed := Snapshot{
		Standby: true, Progress: Progress{Counts: delivery.Counts{InFlight: 5, Unsettled: 7}}, ThrottledSince: time.Now(),
		Slot: SlotState{Status: slot.Status{Slot: true, Current: 9, ConfirmedFlush: 1}}, RetentionErr: errors.New("denied"),
	}

	polled := Snapshot{Standby: true, ModeReason: "slot lost", Fallback: &postgres.ModeError{Reason: "slot lost"}, Poll: &Poll{Because: "slot lost"}}
	for _, snap := range []Snapshot{streamed, polled} {
		s := statusOf(snap, nil)
		if s.InFlight+s.Unsettled > 0 || s.Slot != nil || len(s.ToDo) > 0 || s.Why == "slot lost" || s.Poll != nil && s.Because != "" {
			t.Errorf("got %+v", s)
		}
	}
}

func TestRunningRelayDoesNotAdviseStartingOne(t *testing.T) {
	s := statusOf(Snapshot{}, &sample{})
	if len(s.ToDo) != 1 || !strings.HasPrefix(s.ToDo[0].Text, NoLeader) || s.ToDo[0].Command != "walrelay doctor" {
		t.Errorf("got %v", s.ToDo)
	}
}

func TestHungWalsenderIsNamed(t *testing.T) {
	const lag = 2 * time.Minute
	for _, snap := range []Snapshot{{Progress: Progress{Leader: true}, LastMessage: time.Now().Add(-lag)}, {Standby: true}} {
		reading := &SlotState{Status: slot.Status{At: time.Now(), Slot: true, ActivePID: 4711}}
		s := statusOf(snap, &sample{Counted: true, HasLeader: true, Slot: reading, SlotLag: &slotLag{Unconfirmed: lag, Unpublished: lag}})
		if len(s.ToDo) != 1 || !strings.Contains(s.ToDo[0].Command, "4711") {
			t.Errorf("standby=%v: got %v, want the walsender's pid", snap.Standby, s.ToDo)
		}
	}
}

func TestStatusNamesWhatIsUnreachable(t *testing.T) {
	const lag = 2 * time.Minute
	outage := errors.New("kafka at a:9092 cannot be reached")
	inFlight := Progress{Leader: true, Counts: delivery.Counts{InFlight: 1}}
	failed := func(reason string) sink.Refusal {
		return sink.Refusal{Reason: reason, Text: "unable to dial", At: time.Now()}
	}

	for name, c := range map[string]struct {
		snap Snapshot
		lag  time.Duration
		want string // in every action
	}{
		"outage has just begun": {Snapshot{Progress: inFlight, KafkaErr: outage}, 0, "Kafka is unreachable"},
		"outage lasts": {
			Snapshot{Progress: inFlight, KafkaErr: outage, OldestInFlight: lag, LastRejection: failed(sink.Unreachable)}, lag, "Kafka is unreachable"},
		"started during the outage": {Snapshot{Progress: inFlight, KafkaErr: outage}, lag, "Kafka is unreachable"},
		"no session has started":    {Snapshot{KafkaErr: outage}, lag, "Kafka is unreachable"},
		"one broker":                {Snapshot{Progress: inFlight, OldestInFlight: lag, LastRejection: failed(sink.Unreachable)}, lag, "broker is unreachable"},
		"registry":                  {Snapshot{Progress: inFlight, OldestInFlight: lag, LastRejection: failed("schema_registry")}, lag, "schema registry"},
		"refusal":                   {Snapshot{Progress: inFlight, OldestInFlight: lag, LastRejection: failed("NOT_ENOUGH_REPLICAS")}, lag, "refuses records"},
	} {
		reading := &SlotState{Status: slot.Status{At: time.Now(), Slot: true, ActivePID: 7}}
		s := statusOf(c.snap, &sample{Counted: true, HasLeader: true, Slot: reading, SlotLag: &slotLag{Unconfirmed: c.lag, Unpublished: c.lag}})
		if len(s.ToDo) == 0 || slices.ContainsFunc(s.ToDo, func(a ToDo) bool { return !strings.Contains(a.Text, c.want) }) {
			t.Errorf("%s: got the actions %v, want %q in each", name, s.ToDo, c.want)
		}
	}
}
