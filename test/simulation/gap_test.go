package simulation

import (
	"fmt"
	"regexp"
	"testing"
	"time"

	"walrelay/checkpoint"
	"walrelay/relay"
)

// A transaction inserts a row while the table is outside the publication, and commits long after it
// was added again. The relay must include the commit in the reported gap.
func TestTransactionOutlastsPublicationGap(t *testing.T) {
	for _, after := range []checkpoint.AfterPublish{checkpoint.Keep, checkpoint.Mark} {
		t.Run(fmt.Sprint(after), func(t *testing.T) {
			p := Plan{Setup: withStateTable(relay.WAL), Steps: []Step{
				{At: 2 * time.Second, Do: Write{Seed: 1, Rows: 2, Keys: 1}},
				{At: 3 * time.Second, Do: Unpublish{For: time.Second}},
				{At: 3500 * time.Millisecond, Do: Write{Seed: 2, Rows: 2, Keys: 1, How: Slow, Late: 10 * time.Second, Delete: after == checkpoint.Mark}},
				{At: 20 * time.Second, Do: Write{Seed: 3, Rows: 2, Keys: 1}},
			}}

			p.Setup.After = after
			p.Expect = []Exception{Missed}
			if r := mustPass(t, p); r.Excepted[string(Missed)] != 1 {
				t.Errorf("exceptions: %v; want one event in a reported gap\n%s", r.Excepted, r.Log)
			}
		})
	}
}

// A failover loses the slot and the update of a published row, so polling publishes that row again.
// A newer row of its key, which Kafka acknowledged after the failover, must follow it again.
func TestPollingAfterLostUpdatesEndsOnNewestEvent(t *testing.T) {
	mustPass(t, Plan{Setup: withStateTable(relay.Auto), Steps: []Step{
		{At: 3 * time.Second, Do: Write{Seed: 1, Rows: 1, Keys: 1, Only: 1, How: Hidden, Late: time.Second}}, // marked after the next insert
		{At: 3300 * time.Millisecond, Do: Outage{Broker: -1, For: 10 * time.Second}},
		{At: 3500 * time.Millisecond, Do: Write{Seed: 2, Rows: 1, Keys: 1, Only: 1}},
		{At: 7 * time.Second, Do: Promote{Bare: true, Down: time.Second}},
		{At: 9 * time.Second, Do: DropSlot{}},
	}})
}

// The slot is replaced while walrelay_state is locked and published rows are not visible yet. They
// must still be marked, or the reconciliation scan republishes them after newer events.
func TestMovedSlotLeavesNoPublishedRowPending(t *testing.T) {
	p := generate(14895, defaultConfiguration)
	p.Expect = nil
	mustPass(t, p)
}

// The stream has published and deleted a row that its stored progress does not cover. After a period of polling, the
// slot replays that row, which looks as if the application had deleted it. The polled row of its key must follow it again.
func TestRowDeletedByAnEarlierStreamIsNotItsKeysLastRecord(t *testing.T) { // seed 736591291
	const ms = time.Millisecond
	setup := withStateTable(relay.WAL)
	setup.After = checkpoint.Delete
	setup.Mixed = true
	setup.Early = false
	setup.Extended = true
	setup.Linger = 1940 * ms
	setup.Retry = 30 * time.Second
	mustPass(t, Plan{Seed: 736591291, Setup: setup, Steps: []Step{
		{At: 162 * ms, Do: Write{Seed: 0x2be77dbb00014, Rows: 3, Size: 10, Keys: 1, Poison: Refused}}, // holds back the stored progress
		{At: 689 * ms, Do: Write{Seed: 0x2be77dbb00013, Rows: 6, Size: 8, Keys: 2, Poison: Unreadable}},
		{At: 3128 * ms, Do: Crash{Down: 2655 * ms, Recovery: 1028 * ms}},
		{At: 9053 * ms, Do: Unpublish{For: 3350 * ms}},
	}})
}

// A first start on an existing slot must record the publication no later than the slot. Otherwise the next relay has a
// record of the slot, but nothing with which to compare the publication.
func TestPublicationInterruptedDuringTheFirstStart(t *testing.T) {
	const ms = time.Millisecond
	setup := withStateTable(relay.WAL)
	setup.After = checkpoint.Keep
	setup.Messages = true
	setup.DeadLetters = true
	setup.Slot = true
	setup.Early = true
	setup.Delay = 30 * ms
	for at := 1500 * ms; at < 3500*ms; at += 100 * ms {
		mustPass(t, Plan{Setup: setup, Expect: []Exception{Missed}, Steps: []Step{
			{At: at, Do: Unpublish{For: 4 * time.Second}},
			{At: at + ms, Do: Write{Seed: 1, Rows: 3, Keys: 1}},
		}})
	}
}

// A gap grows until the stream resumes. Whenever a relay is stopped while it closes the gap, the log must have the whole range.
func TestStopWhileAGapIsClosed(t *testing.T) { // seed 1609866668
	const s, delay = time.Second, 30 * time.Millisecond
	setup := withStateTable(relay.WAL)
	setup.After = checkpoint.Keep
	setup.Delay = delay
	stopAt := func(stop time.Duration) Result {
		return mustPass(t, Plan{Setup: setup, Expect: []Exception{Missed}, Steps: []Step{
			{At: 10 * s, Do: Unpublish{For: 20 * s}},
			{At: 29 * s, Do: Write{Seed: 1, Rows: 1, Keys: 1, Delete: true}},
			{At: stop, Do: Term{Relay: 0, Timeout: time.Minute, Down: s}},
		}})
	}

	// The time depends on the number of round trips in a start, so an undisturbed run finds it.
	log := stopAt(time.Minute).Log
	found := regexp.MustCompile(`t=(\S+) level=ERROR msg="WAL gap closed`).FindStringSubmatch(log)
	if found == nil {
		t.Fatalf("the gap was not closed:\n%s", log)
	}

	closed, err := time.ParseDuration(found[1])
	if err != nil {
		t.Fatal(err)
	}

	for stop := closed - 10*delay; stop < closed+10*delay; stop += delay {
		stopAt(stop)
	}
}
