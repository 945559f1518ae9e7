package simulation

import (
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"

	"walrelay/checkpoint"
	"walrelay/relay"
)

// The slot exists, but a Kafka outage delays the backlog that precedes the first stream.
func TestPublicationInterruptedBeforeTheFirstStream(t *testing.T) {
	p := Plan{Setup: withStateTable(relay.Auto), Expect: []Exception{Missed}, Steps: []Step{
		{At: 0, Do: LongTransaction{For: 2 * time.Second}},
		{At: time.Second, Do: Outage{Broker: -1, For: 10 * time.Second}},
		{At: 1100 * time.Millisecond, Do: Write{Seed: 1, Rows: 2, Keys: 1}},
		{At: 4 * time.Second, Do: Unpublish{For: time.Second}},
		{At: 4500 * time.Millisecond, Do: Write{Seed: 2, Rows: 2, Keys: 1, Delete: true}},
	}}

	p.Setup.Slot = false
	p.Setup.Delay = time.Millisecond
	r := mustPass(t, p)
	if before, _, _ := strings.Cut(r.Log, "msg=streaming"); !strings.Contains(before, "cause=publication from_lsn") {
		t.Errorf("no gap was reported before the first stream\n%s", r.Log)
	}
}

// promoteWithSlot fails over to a standby whose WAL and slot both end at the last event.
type promoteWithSlot struct{}

func (a promoteWithSlot) String() string { return "a standby with an up-to-date slot is promoted" }

func (a promoteWithSlot) do(w *world) {
	events := w.eventsOf(w.pg.Txns())
	end := events[len(events)-1].txn.End
	w.outage(func() {
		w.rollBack(func() {
			w.pg.Promote(end)
			w.pg.AdvanceSlot(w.slot(), end)
		})
	}, time.Second, 0)
}

func TestDeadLetterLostInAFailoverIsReported(t *testing.T) {
	for _, state := range []bool{true, false} {
		p := Plan{Setup: plain(checkpoint.Mark), Steps: []Step{
			{At: 3 * time.Second, Do: Write{Seed: 1, Rows: 1, Keys: 1, Poison: Unroutable, Delete: true}},
			{At: 3400 * time.Millisecond, Do: promoteWithSlot{}},
		}}
		if state {
			p.Setup = withStateTable(relay.WAL)
		}

		p.Setup.DeadLetters = true
		p.Expect = []Exception{Missed}
		if r := mustPass(t, p); r.Excepted[string(Missed)] != 1 {
			t.Errorf("exceptions: %v; want a lost dead letter in a reported range\n%s", r.Excepted, r.Log)
		}
	}
}

// The standby has the dead letter of a key's first event, but neither that of the second nor the
// record of their release, and its slot is past both. It looks the same whether or not they were
// released, so the relay must publish the first and cannot read the second.
func TestReleaseLostInAFailoverIsReported(t *testing.T) {
	for _, exact := range []bool{false, true} {
		for failover, want := range map[time.Duration]Exception{7 * time.Second: Missed, 15 * time.Second: Forgotten} {
			p := Plan{Setup: withStateTable(relay.WAL), Steps: []Step{
				{At: time.Second, Do: Pause{Topic: busyTopic, For: 9 * time.Second}},
				{At: 4 * time.Second, Do: Write{Seed: 1, Rows: 1, Keys: 1, Only: 1}},
				{At: 6 * time.Second, Do: Write{Seed: 2, Rows: 1, Keys: 1, Only: 1}},
				{At: failover, Do: promoteWithSlot{}},
			}}

			p.Setup.After = checkpoint.Keep
			p.Setup.DeadLetters = true
			p.Setup.Exact = exact
			p.Expect = []Exception{want}
			if r := mustPass(t, p); r.Excepted[string(want)] != 1 || !strings.Contains(r.Log, "#recovery-with-keep") {
				t.Errorf("exactly-once %v: exceptions %v; want %s once, and the recovery in the log\n%s", exact, r.Excepted, want, r.Log)
			}
		}
	}
}

func TestSlotLostBeforeTheFirstStreamIsReported(t *testing.T) {
	for cause, fault := range map[string]Action{"slot_moved": ReplaceSlot{}, "slot_gone": DropSlot{}} {
		r := mustPass(t, Plan{Setup: withStateTable(relay.Auto), Expect: []Exception{Missed}, Steps: []Step{
			{At: 0, Do: Write{Seed: 1, Rows: 1, Keys: 1}},
			{At: 300 * time.Millisecond, Do: Kill{Relay: 0, Down: 3 * time.Second}},
			{At: time.Second, Do: Write{Seed: 2, Rows: 20, Keys: 1, Delete: true}},
			{At: 2 * time.Second, Do: fault},
		}})
		if before, _, _ := strings.Cut(r.Log, "handover complete"); !strings.Contains(before, "cause="+cause) {
			t.Errorf("no gap with cause %s was reported before the first stream:\n%s", cause, r.Log)
		}
	}
}

// The rows are deleted before and just after the relay finds the gap. The new slot has them all.
func TestRowsDeletedBetweenAGapAndPollingAreStreamed(t *testing.T) {
	for _, exact := range []bool{false, true} {
		p := Plan{Setup: withStateTable(relay.Auto), Steps: []Step{
			{At: time.Second, Do: Kill{Relay: 0, Down: 2 * time.Second}},
			{At: 1500 * time.Millisecond, Do: Housekeeping{Noise: 10_000}},
			{At: 2 * time.Second, Do: ReplaceSlot{}},
			{At: 2500 * time.Millisecond, Do: Write{Seed: 2, Rows: 5, Keys: 1, Delete: true}},
			{At: 3010 * time.Millisecond, Do: Write{Seed: 1, Rows: 5, Keys: 1, Delete: true}},
		}}

		p.Setup.After = checkpoint.Delete
		p.Setup.Exact = exact
		if r := mustPass(t, p); r.Records != 10 {
			t.Errorf("exactly-once %v: %d records, want 10\n%s", exact, r.Records, r.Log)
		}
	}
}

// A poll reads the row, but the application deletes it before its topic becomes available.
func TestPolledButUnpublishedRowIsStreamed(t *testing.T) {
	p := Plan{Setup: withStateTable(relay.Auto), Steps: []Step{
		{At: 2 * time.Second, Do: FailStream{For: 8 * time.Second}},
		{At: 3 * time.Second, Do: Write{Seed: 1, Rows: 1, Keys: 1}},
		{At: 14 * time.Second, Do: Erase{Rows: 1}},
	}}

	for _, topic := range topics() {
		p.Steps = sorted(append(p.Steps, Step{At: time.Second, Do: CloseTopic{Topic: topic, For: 20 * time.Second}}))
	}
	p.Setup.Retry = 30 * time.Second
	p.Setup.Delay = time.Millisecond // otherwise the check of the slot can find the walsender gone before the stream's error is read
	if r := mustPass(t, p); !strings.Contains(r.Log, "cause=no_progress") || len(r.Excepted) > 0 {
		t.Errorf("exceptions: %v; want none, after a fallback to polling\n%s", r.Excepted, r.Log)
	}
}

// The slot is replaced during a Kafka outage, and the disk guard drops the new one before a session
// has seen it. The gap must include the events that only the first slot held.
func TestDiskGuardReportsTheRangeOfAMovedSlot(t *testing.T) {
	p := generate(31589, defaultConfiguration)
	p.Expect = []Exception{Missed}
	mustPass(t, p)
}

// The operator can only skip a deleted, oversized row by advancing the slot. Before the relay halts
// at it, it must mark the earlier rows, which wait for a commit that is not visible yet.
func TestHaltLeavesNoPublishedRowPending(t *testing.T) {
	setup := plain(checkpoint.Mark)
	setup.DeadLetters = true
	setup.MaxMessage = 16 << 10
	mustPass(t, Plan{Setup: setup, Steps: []Step{
		{At: 2 * time.Second, Do: Write{Seed: 1, Rows: 2, Keys: 1, Only: 1, How: Hidden, Late: 5 * time.Second}},
		{At: 3 * time.Second, Do: Write{Seed: 2, Rows: 1, Keys: 1, Only: 2, Poison: Huge, Delete: true}},
	}})
}

// The same holds for a deleted row that the broker rejects.
func TestHaltAtARejectionLeavesNoPublishedRowPending(t *testing.T) {
	mustPass(t, Plan{Setup: plain(checkpoint.Mark), Steps: []Step{
		{At: 2 * time.Second, Do: Write{Seed: 1, Rows: 2, Keys: 1, Only: 1, How: Hidden, Late: 5 * time.Second}},
		{At: 3 * time.Second, Do: Write{Seed: 2, Rows: 1, Keys: 1, Only: 2, Poison: Refused, Delete: true}},
	}})
}

// A restore takes walrelay_state back to before the first stream, and the slot is then dropped. The running
// relay still knows that it has streamed.
func TestSlotDroppedAfterAnEarlyRestoreIsReported(t *testing.T) {
	setup := withStateTable(relay.WAL)
	setup.Slot = true
	setup.Delay = 5 * time.Millisecond
	r := mustPass(t, Plan{Setup: setup, Expect: []Exception{Missed}, Steps: []Step{
		{At: 1283 * time.Millisecond, Do: Restore{Age: 1186 * time.Millisecond, Down: 2438 * time.Millisecond}},
		{At: 2441 * time.Millisecond, Do: Write{Seed: 1, Rows: 3, Keys: 1, Delete: true}},
		{At: 2451 * time.Millisecond, Do: DropSlot{}},
	}})
	if !strings.Contains(r.Log, "cause=slot_gone") {
		t.Errorf("no gap is reported\n%s", r.Log)
	}
}

// One relay sees the application delete a row. The next one must report that the table cannot fill a gap.
func TestGapIsIncompleteOnceDeletesWereSeen(t *testing.T) {
	const s = time.Second
	for _, after := range []checkpoint.AfterPublish{checkpoint.Mark, checkpoint.Delete} {
		p := Plan{Setup: withStateTable(relay.Auto), Expect: []Exception{Missed}, Steps: []Step{
			{At: 3 * s, Do: Write{Seed: 1, Rows: 1, Keys: 1, Delete: true}},
			{At: 12 * s, Do: Kill{Relay: 0, Down: 4 * s}},
			{At: 13 * s, Do: Write{Seed: 2, Rows: 3, Keys: 1, Delete: true}},
			{At: 14 * s, Do: DropSlot{}},
		}}

		p.Setup.After = after
		if r := mustPass(t, p); r.Excepted[string(Missed)] != 3 {
			t.Errorf("%s: exceptions: %v; want 3 missed events\n%s", after, r.Excepted, r.Log)
		}
	}
}

// The Kafka client replaces its producer epoch when it gives up a topic's batches, and resends other batches whose
// outcome is unknown under the old one. A broker that rejects those has lost nothing.
func TestOutdatedProducerEpochIsNoLoss(t *testing.T) { // seed 145179381
	const s = time.Second
	r := mustPass(t, Plan{Setup: plain(checkpoint.Mark), Steps: []Step{
		{At: s, Do: Write{Seed: 1, Rows: 100, Keys: 10}},
		{At: 2 * s, Do: ProduceError{Err: kerr.InvalidProducerEpoch, Count: 1, For: 2 * s}},
		{At: 3 * s, Do: Write{Seed: 2, Rows: 100, Keys: 10}},
	}})
	if r.Hits == 0 {
		t.Errorf("no broker rejected an epoch:\n%s", r.Log)
	}
}

// Polling does not depend on the publication, so a scenario must not end while such rows are on their way.
func TestRowsOutsideThePublicationArePolled(t *testing.T) { // seed 721502350
	setup := withStateTable(relay.Polling)
	setup.Sweep = 0
	setup.Delay = 30 * time.Millisecond
	setup.Buffer = 4 << 10
	r := mustPass(t, Plan{Setup: setup, Steps: []Step{
		{At: time.Second, Do: Unpublish{For: 3 * time.Second}},
		{At: 2 * time.Second, Do: Write{Seed: 1, Rows: 500, Size: 8000, Keys: 5}},
	}})
	if r.Records != 500 {
		t.Errorf("%d of 500 events are on Kafka", r.Records)
	}
}
