package simulation

import (
	"regexp"
	"strings"
	"testing"
	"time"

	"walrelay/checkpoint"
	"walrelay/relay"
)

// In these plans a relay has published 30 locked rows of one key when it loses the lead. Its successor publishes seven of them
// again, and is killed. If the first relay then marked the rows without sending them, the key would end on the seventh.

var lockedKey = Write{Seed: 7, Rows: 30, Keys: 1, Only: 1}

func twoRelays(mode relay.Mode) Setup {
	s := withStateTable(mode)
	s.Relays = 2
	s.BatchRows = 7
	s.Delay = 5 * time.Millisecond
	return s
}

// mustResend fails unless the successor has sent the seven rows, and the first relay all of them once more.
func mustResend(t *testing.T, p Plan) {
	t.Helper()
	if r := mustPass(t, p); r.Duplicates < 7+lockedKey.Rows {
		t.Errorf("%d duplicates, want at least %d\n%s\n%s", r.Duplicates, 7+lockedKey.Rows, r.Plan, r.Log)
	}
}

func TestFormerLeaderResendsTheLockedRowsOfAHandover(t *testing.T) {
	const s = time.Second
	for _, mode := range []relay.Mode{relay.Auto, relay.WAL} {
		t.Run(string(mode), func(t *testing.T) {
			mustResend(t, Plan{Setup: twoRelays(mode), Steps: []Step{
				{At: 0, Do: Write{Seed: 1, Rows: 3, Keys: 1, Only: 2}},
				{At: 0, Do: Chain{
					{On: InPhase("copying"), Do: LockedWrite{Write: lockedKey, For: 10 * s}},
					{On: SessionEnd{}, Do: ToLeader{Fault: Unplug{Relay: 0, For: 15 * s}}},
					{On: Acked{Seed: lockedKey.Seed, Row: 6}, Do: ToLeader{Fault: Kill{Relay: 0, Down: time.Minute}}},
				}},
				{At: 40 * s, Do: Write{Seed: 2, Rows: 1, Keys: 1, Only: 2}},
			}})
		})
	}
}

// Here the first relay has streamed the rows, and its successor polls them because the slot is gone.
func TestFormerLeaderResendsTheLockedRowsOfAStream(t *testing.T) {
	const s = time.Second
	mustResend(t, Plan{Setup: twoRelays(relay.Auto), Expect: []Exception{Missed}, Steps: []Step{
		{At: 5 * s, Do: Chain{
			{On: InPhase("streaming"), Do: LockedWrite{Write: lockedKey, For: 15 * s}},
			{On: AtOnce{}, After: 2 * s, Do: ToLeader{Fault: Unplug{Relay: 0, For: 20 * s}}},
			{On: AtOnce{}, Do: DropSlot{}},
			{On: Acked{Seed: lockedKey.Seed, Row: 6}, Do: ToLeader{Fault: Kill{Relay: 0, Down: time.Minute}}},
		}},
		{At: 50 * s, Do: Write{Seed: 2, Rows: 1, Keys: 1, Only: 2}},
	}})
}

var lockedCopies = regexp.MustCompile(`another transaction has locked them`)

// Forgetting causes duplicates, so a relay that stays the leader must remember the rows, however often it starts a session.
func TestLeaderRemembersTheLockedRowsOfAHandover(t *testing.T) {
	setup := twoRelays(relay.Auto)
	setup.Relays = 1
	r := mustPass(t, Plan{Setup: setup, Steps: []Step{
		{At: 0, Do: Write{Seed: 1, Rows: 3, Keys: 1, Only: 2}},
		{At: 0, Do: Chain{{On: InPhase("copying"), Do: LockedWrite{Write: lockedKey, For: 30 * time.Second}}}},
	}})
	if r.Duplicates > 0 || !lockedCopies.MatchString(r.Log) {
		t.Errorf("%d duplicates, or the handover has not met the locks\n%s", r.Duplicates, r.Log)
	}
}

// With keep only a handover marks rows, so the next session must leave those that were locked to it.
func TestExactlyOnceWithKeepRemembersTheLockedRowsOfAHandover(t *testing.T) { // seed 31000119
	const s = time.Second
	setup := leavingKeep(true)
	setup.Delay = 2 * time.Millisecond
	const marksByHand = 3 // the operator then does not run slot recover
	r := mustPass(t, Plan{Seed: marksByHand, Setup: setup, Expect: []Exception{Missed}, Steps: []Step{
		{At: 5 * s, Do: Kill{Relay: 0, Down: 2 * s}},
		{At: 5*s + s/2, Do: Chain{{On: AtOnce{}, Do: LoseSlot{}}, {On: InPhase("copying"), Do: LockedWrite{Write: lockedKey, For: 5 * s}}}},
		{At: 6 * s, Do: Write{Seed: 1, Rows: 1, Keys: 1}},
	}})
	if !lockedCopies.MatchString(r.Log) {
		t.Errorf("the handover has not met the locks\n%s", r.Log)
	}
}

// With a distant database, the standby takes the lead whenever the leader restarts its session to publish the rows that its
// reconciliation scan has found. If both forgot those rows, they would take turns in finding them for ever.
func TestRelaysThatTakeTurnsPublishMissedRows(t *testing.T) { // seed 13087729
	setup := twoRelays(relay.WAL)
	setup.Sweep = 10 * time.Second
	yield := Link{On: SessionEnd{}, Do: ToLeader{Fault: Unplug{Relay: 0, For: 5 * time.Second}}}
	r := mustPass(t, Plan{Setup: setup, Expect: []Exception{Forgotten}, Steps: []Step{
		{At: 10 * time.Second, Do: Write{Seed: 1, Rows: 3, Keys: 1}},
		{At: 15 * time.Second, Do: Chain{
			{On: AtOnce{}, Do: Unmark{Rows: 3}},
			yield,
			{On: AtOnce{}, After: 3 * time.Second, Do: Write{Seed: 2, Rows: 1, Keys: 1, Only: 2}},
			yield,
		}},
	}})
	if scans := strings.Count(r.Log, "rows were not in the stream"); scans != 2 {
		t.Errorf("%d scans have found the rows, want one by each relay\n%s", scans, r.Log)
	}
}

// The handover cannot mark the rows, which have dead letters. Once it has published those, it must not read the rows again.
func TestExactlyOnceWithKeepRemembersTheLockedRowsOfDeadLetters(t *testing.T) { // seed 1609868507
	const s = time.Second
	setup := leavingKeep(true)
	setup.Delay = 2 * time.Millisecond
	const marksByHand = 3
	r := mustPass(t, Plan{Seed: marksByHand, Setup: setup, Expect: []Exception{Missed}, Steps: []Step{
		{At: 2 * s, Do: Pause{Topic: "app.order.created", For: 20 * s}},
		{At: 5 * s, Do: Kill{Relay: 0, Down: 2 * s}},
		{At: 5*s + s/2, Do: Chain{{On: AtOnce{}, Do: LoseSlot{}}, {On: InPhase("copying"), Do: LockedWrite{Write: lockedKey, For: 40 * s}}}},
		{At: 6 * s, Do: Write{Seed: 1, Rows: 1, Keys: 1}},
	}})
	if before, _, retried := strings.Cut(r.Log, "published dead letters"); !retried || !lockedCopies.MatchString(before) {
		t.Errorf("the handover has not met the locks, or has published no dead letters\n%s", r.Log)
	}
}

// With keep, a row is settled as soon as Kafka has it, so the first relay remembers a later position than it has stored.
func TestFormerLeaderResendsWhatItHasSettledWithKeep(t *testing.T) { // seed 1609868661
	const s = time.Second
	setup := twoRelays(relay.WAL)
	setup.After = checkpoint.Keep
	setup.Buffer = 4 << 10
	slow := Write{Seed: 7, Rows: 30, Size: 4000, Keys: 1, Only: 1}
	r := mustPass(t, Plan{Setup: setup, Steps: []Step{
		{At: 5 * s, Do: Write{Seed: 1, Rows: 1, Keys: 1, Only: 1}}, // the next write of the progress is due a second later
		{At: 5*s + s/4, Do: Chain{
			{On: AtOnce{}, Do: slow},
			{On: Acked{Seed: slow.Seed, Row: slow.Rows - 1}, Do: ToLeader{Fault: Unplug{Relay: 0, For: 90 * s}}},
			{On: Acked{Seed: slow.Seed, Row: 6}, Do: ToLeader{Fault: Kill{Relay: 0, Down: 2 * time.Minute}}},
		}},
	}})
	if r.Duplicates <= slow.Rows {
		t.Errorf("%d duplicates, want those of the successor, and %d more\n%s", r.Duplicates, slow.Rows, r.Log)
	}
}

// A polling relay dead-letters locked rows, and restarts its session just as a failover loses those dead letters.
// It must not mark the rows from its memory.
func TestCarriedRowsOfLostDeadLettersAreNotMarked(t *testing.T) {
	const s = time.Second
	setup := withStateTable(relay.Polling)
	setup.DeadLetters = true
	setup.Delay = 2 * time.Millisecond
	blocked := Write{Seed: 2, Rows: 4, Keys: 1, Only: 1}
	mustPass(t, Plan{Setup: setup, Expect: []Exception{Forgotten}, Steps: []Step{
		{At: s, Do: Write{Seed: 1, Rows: 1, Keys: 1, Only: 1, Poison: Unroutable}},
		{At: s, Do: LockedWrite{Write: blocked, For: time.Minute}},
		{At: 2 * s, Do: AtCall{N: 1, Of: Leads, Limit: 20 * s}}, // the operator has discarded the first row
		{At: 2 * s, Do: promoteAfter{write: blocked}},
	}})
}

// The relay's own name in walrelay_state shows that no other has led, however long it was disconnected.
func TestPollerRemembersLockedRowsAcrossADisconnection(t *testing.T) {
	const s = time.Second
	setup := twoRelays(relay.Polling)
	setup.Relays = 1
	for fault, want := range map[Action]int{Unplug{Relay: 0, For: 5 * s}: 0, Crash{Down: s}: lockedKey.Rows} {
		r := mustPass(t, Plan{Setup: setup, Steps: []Step{{At: 2 * s, Do: LockedWrite{Write: lockedKey, For: 30 * s}}, {At: 5 * s, Do: fault}}})
		if r.Duplicates != want {
			t.Errorf("%v: %d duplicates, want %d\n%s", fault, r.Duplicates, want, r.Log)
		}
	}
}

// Relays that only poll store no progress, so only their names show that another has led.
func TestFormerPollerResendsItsLockedRows(t *testing.T) {
	const s = time.Second
	mustResend(t, Plan{Setup: twoRelays(relay.Polling), Steps: []Step{
		{At: 2 * s, Do: Chain{
			{On: AtOnce{}, Do: LockedWrite{Write: lockedKey, For: 30 * s}},
			{On: AtOnce{}, After: 3 * s, Do: ToLeader{Fault: Unplug{Relay: 0, For: 10 * s}}},
			{On: Acked{Seed: lockedKey.Seed, Row: 6}, Do: ToLeader{Fault: Kill{Relay: 0, Down: time.Minute}}},
		}},
	}})
}

// A release in the background cannot publish dead letters whose rows are pending, and restarts the session to do so. With a
// distant database the standby then takes the lead. If both forgot why they have restarted, they would begin one release after another.
func TestRelaysThatTakeTurnsPublishTheRemainderOfARelease(t *testing.T) {
	const s = time.Second
	setup := twoRelays(relay.WAL)
	setup.DeadLetters = true
	setup.BatchRows = 2
	setup.Delay = 100 * time.Millisecond
	r := mustPass(t, Plan{Setup: setup, Steps: []Step{
		{At: 3 * s, Do: Pause{Topic: smallTopic, For: 50 * s}},
		{At: 30 * s, Do: LockedWrite{Write: Write{Seed: 1, Rows: 7, Keys: 1, Only: 1}, For: 5 * time.Minute}},
	}})
	if n := strings.Count(r.Log, "publishing dead letters in the background"); n != 2 {
		t.Errorf("%d releases, want one by each relay\n%s", n, r.Log)
	}
}

// A relay hears of its new slot only after it has lost the advisory lock, and its successor streams from that slot.
func TestCreatorWithoutTheLockKeepsTheSlot(t *testing.T) {
	const s = time.Second
	setup := withStateTable(relay.WAL)
	setup.After = checkpoint.Keep
	setup.Relays = 2
	setup.Slot = false
	setup.Early = true
	setup.SkipsOld = true // an initial snapshot never drops a slot
	r := mustPass(t, Plan{Setup: setup, Steps: []Step{
		{At: 0, Do: LongTransaction{For: 3 * s}},
		{At: s, Do: StallPostgres{Relay: 0, For: 22 * s}},
		{At: 21 * s, Do: Write{Seed: 1, Rows: 2, Keys: 1}},
		{At: 40 * s, Do: Write{Seed: 2, Rows: 2, Keys: 1}},
	}})
	if !strings.Contains(r.Log, "the slot already exists") {
		t.Errorf("the successor has not found the slot\n%s", r.Log)
	}
}

// A relay prepares a handover that another completes. Much later a crash rewinds the slot to the same position. The relay must
// not continue its old handover, because it no longer records the rows that it publishes from the table.
func TestPreparedHandoverEndsWithTheNextStream(t *testing.T) {
	const s = time.Second
	setup := withStateTable(relay.Auto)
	setup.After = checkpoint.Delete
	setup.Relays = 2
	setup.Slot = false
	setup.Early = true
	setup.Delay = 2 * time.Millisecond
	setup.Retry = time.Hour
	r := mustPass(t, Plan{Setup: setup, Steps: []Step{
		{At: 0, Do: Unplug{Relay: 1, For: 2 * s}},
		{At: 0, Do: Chain{{On: InPhase("copying"), Do: Unplug{Relay: 0, For: 8 * s}}}},
		{At: 20 * s, Do: Kill{Relay: 1, Down: 8 * s}},
		{At: 24 * s, Do: Write{Seed: 1, Rows: 1, Keys: 1, Only: 1}},
		{At: 30 * s, Do: Unplug{Relay: 0, For: 60 * s}},
		{At: 33 * s, Do: Crash{Down: s / 10}},
		{At: 33 * s, Do: FailStream{For: 50 * s}}, // the other relay polls
		{At: 85 * s, Do: Kill{Relay: 1, Down: time.Minute}},
		{At: 86 * s, Do: Write{Seed: 2, Rows: 1, Keys: 1, Only: 2}},
	}})
	if r.Duplicates > 0 || strings.Count(r.Log, "handover complete") != 2 {
		t.Errorf("%d duplicates, or not two handovers\n%s", r.Duplicates, r.Log)
	}
}

// A restore interrupts the creation of a slot, and brings back the one that a relay without walrelay_state has streamed from.
func TestCreatorKeepsARestoredSlot(t *testing.T) {
	const s = time.Second
	setup := plain(checkpoint.Keep)
	setup.Slot = true
	setup.DeadLetters = true
	r := mustPass(t, Plan{Setup: setup, Expect: exceptions, Steps: []Step{
		{At: 4 * s, Do: Write{Seed: 1, Rows: 9, Keys: 1}},
		{At: 5 * s, Do: LoseSlot{}}, // the operator drops it, and creates walrelay_state
		{At: 8 * s, Do: LongTransaction{For: 5 * s}},
		{At: 11 * s, Do: Restore{Age: 8 * s}},
	}})
	if !strings.Contains(r.Log, "creating slot") || strings.Contains(r.Log, "slot dropped") {
		t.Errorf("no creation was interrupted, or the relay has dropped the restored slot\n%s", r.Log)
	}
}
