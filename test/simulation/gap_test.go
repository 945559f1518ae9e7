package simulation

import (
	"fmt"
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
				{2 * time.Second, Write{Seed: 1, Rows: 2, Keys: 1}},
				{3 * time.Second, Unpublish{time.Second}},
				{3500 * time.Millisecond, Write{Seed: 2, Rows: 2, Keys: 1, How: Slow, Late: 10 * time.Second, Delete: after == checkpoint.Mark}},
				{20 * time.Second, Write{Seed: 3, Rows: 2, Keys: 1}},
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
		{3 * time.Second, Write{Seed: 1, Rows: 1, Keys: 1, Only: 1, How: Hidden, Late: time.Second}}, // marked after the next insert
		{3300 * time.Millisecond, Outage{Broker: -1, For: 10 * time.Second}},
		{3500 * time.Millisecond, Write{Seed: 2, Rows: 1, Keys: 1, Only: 1}},
		{7 * time.Second, Promote{Bare: true, Down: time.Second}},
		{9 * time.Second, DropSlot{}},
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
		{162 * ms, Write{Seed: 0x2be77dbb00014, Rows: 3, Size: 10, Keys: 1, Poison: Refused}}, // holds back the stored progress
		{689 * ms, Write{Seed: 0x2be77dbb00013, Rows: 6, Size: 8, Keys: 2, Poison: Unreadable}},
		{3128 * ms, Crash{2655 * ms, 1028 * ms}},
		{9053 * ms, Unpublish{3350 * ms}},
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
		mustPass(t, Plan{Setup: setup, Expect: []Exception{Missed}, Steps: []Step{{at, Unpublish{4 * time.Second}}, {at + ms, Write{Seed: 1, Rows: 3, Keys: 1}}}})
	}
}

// A gap grows until the stream resumes. Whenever a relay is stopped while it closes the gap, the log must have the whole range.
func TestStopWhileAGapIsClosed(t *testing.T) { // seed 1609866668
	const s, delay = time.Second, 30 * time.Millisecond
	setup := withStateTable(relay.WAL)
	setup.After = checkpoint.Keep
	setup.Delay = delay
	for stop := 30 * s; stop < 33*s; stop += 2 * delay { // each round trip of the next start
		mustPass(t, Plan{Setup: setup, Expect: []Exception{Missed}, Steps: []Step{
			{10 * s, Unpublish{20 * s}}, {29 * s, Write{Seed: 1, Rows: 1, Keys: 1, Delete: true}}, {stop, Term{0, time.Minute, s}},
		}})
	}
}
