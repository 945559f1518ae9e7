package simulation

import (
	"fmt"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"

	"walrelay/checkpoint"
	"walrelay/relay"
	"walrelay/test/pgfake"
)

// Without walrelay_state, the slot replays published rows after a crash. If one that the application has
// deleted is then dead-lettered, the newer rows of its key must follow it again, although they are marked.
func TestMarkedRowsFollowAReplayedDeadLetter(t *testing.T) {
	setup := plain(checkpoint.Mark)
	setup.Extended = true
	setup.DeadLetters = true
	r := mustPass(t, Plan{Setup: setup, Steps: []Step{
		{At: time.Second, Do: Write{Seed: 1, Rows: 2, Keys: 1, Only: 1, Delete: true}},
		{At: 2 * time.Second, Do: Write{Seed: 2, Rows: 3, Keys: 1, Only: 1}},
		{At: 6 * time.Second, Do: Reconfigure{Set: Settings{"ROUTER_TOPIC_ALLOW": "none"}}},
		{At: 9 * time.Second, Do: Blackout{Down: time.Second}},
		{At: 15 * time.Second, Do: Reconfigure{Set: Settings{"ROUTER_TOPIC_ALLOW": ""}}},
	}})
	if r.Records != 10 {
		t.Errorf("%d records, want two copies of all five events\n%s", r.Records, r.Log)
	}
}

// The progress of another publication does not apply, but the slot's stored position does: the slot would
// have been there if PostgreSQL had not crashed.
func TestCrashBeforeTheFirstSessionWithAnotherPublication(t *testing.T) {
	setup := withStateTable(relay.WAL)
	setup.After = checkpoint.Keep
	setup.Exact = true
	r := mustPass(t, Plan{Setup: setup, Steps: []Step{
		{At: time.Second, Do: Write{Seed: 1, Rows: 5, Keys: 2}},
		{At: 4 * time.Second, Do: Rename{Publication: "other"}},
		{At: 5 * time.Second, Do: Blackout{Down: time.Second}},
		{At: 9 * time.Second, Do: Write{Seed: 2, Rows: 5, Keys: 2}},
	}})
	if r.Records != 10 {
		t.Errorf("%d records, want 10\n%s", r.Records, r.Log)
	}
}

// Later rows overtake a rejected row with RELAY_POISON_SCOPE=row. If the session ends before its dead letter
// is written, the next one must dead-letter it too, although the broker would accept it by then.
func TestRejectedRowIsDeadLetteredByTheNextSession(t *testing.T) {
	setup := withStateTable(relay.WAL)
	setup.Extended = true
	setup.DeadLetters = true
	r := mustPass(t, Plan{Setup: setup, Settings: Settings{"RELAY_POISON_SCOPE": "row"}, Steps: []Step{
		{At: time.Second, Do: Write{Seed: 1, Rows: 1, Keys: 1, Only: 1}},
		{At: 2 * time.Second, Do: Refuse{Err: kerr.InvalidRecord, Seed: 2, Row: 0, For: 4 * time.Second}},
		{At: 2 * time.Second, Do: Write{Seed: 2, Rows: 3, Keys: 1, Only: 1, How: Hidden, Late: 12 * time.Second}},
		{At: 8 * time.Second, Do: Terminate{Replication: true}},
	}})
	if first, next, _ := strings.Cut(r.Log, "session ended"); strings.Contains(first, "row dead-lettered") || strings.Count(next, "row dead-lettered") != 1 {
		t.Errorf("the next session, and only that, must store the dead letter\n%s", r.Log)
	}
}

// The slot replays a large transaction from a period of polling, whose rows the application has deleted.
// One query for each of them would take minutes on a distant server.
func TestDeletedRowsOfAPolledPeriodNeedNoQueryEach(t *testing.T) {
	setup := withStateTable(relay.Auto)
	setup.Delay = 30 * time.Millisecond
	setup.DeadLetters = true
	r := mustPass(t, Plan{Setup: setup, Steps: []Step{
		{At: 15 * time.Second, Do: Write{Seed: 1, Rows: 1, Keys: 1, Delete: true}},
		{At: 18 * time.Second, Do: Kill{Relay: 0, Down: 3 * time.Second}},
		{At: 19 * time.Second, Do: Housekeeping{Noise: 10_000}},
		{At: 19500 * time.Millisecond, Do: ReplaceSlot{}},
		{At: 20 * time.Second, Do: Write{Seed: 2, Rows: 6000, Delete: true, Keys: 6000}},
	}})
	if r.Records != 6001 || !regexp.MustCompile(`\[2\] t=\d\d\.\d+s ended`).MatchString(r.Log) {
		t.Errorf("%d records, want 6001 within 100 s\n%s", r.Records, r.Log)
	}
}

// Without walrelay_state, exactly-once finds its position in the WAL after the slot has moved back. The new
// settings would send replayed rows through the dead-letter table.
func TestExactlyOnceWithoutStateSurvivesARestart(t *testing.T) {
	const restart = 6 * time.Second
	for name, fault := range map[string][]Step{
		"crash":               {{At: restart, Do: Blackout{Down: time.Second}}},
		"two crashes":         {{At: restart, Do: Blackout{Down: time.Second}}, {At: restart + 4*time.Second, Do: Crash{Down: time.Second}}},
		"failover":            {{At: restart, Do: Promote{Down: 3 * time.Second}}},
		"another publication": {{At: restart, Do: Rename{Publication: "other"}}, {At: restart, Do: Blackout{Down: time.Second}}},
		"busy slot":           {{At: restart, Do: Crash{Down: time.Second}}, {At: restart + 1010*time.Millisecond, Do: HoldSlot{For: 5 * time.Second}}},
	} {
		for _, after := range []checkpoint.AfterPublish{checkpoint.Delete, checkpoint.Keep} {
			t.Run(name+"/"+string(after), func(t *testing.T) {
				t.Parallel()
				setup := plain(after)
				setup.Extended = true
				setup.DeadLetters = true
				setup.Exact = true
				r := mustPass(t, Plan{Setup: setup, Steps: steps([]Step{
					{At: time.Second, Do: Write{Seed: 1, Rows: 5, Keys: 2}},
					{At: 2 * time.Second, Do: Write{Seed: 2, Rows: 5, Keys: 2}},
					{At: 3 * time.Second, Do: Write{Seed: 3, Rows: 5, Keys: 2}},
					{At: restart + time.Second/2, Do: Reconfigure{Set: Settings{"ROUTER_TOPIC_ALLOW": "none"}}},
					{At: 20 * time.Second, Do: Reconfigure{Set: Settings{"ROUTER_TOPIC_ALLOW": ""}}},
					{At: 25 * time.Second, Do: Write{Seed: 4, Rows: 5, Keys: 2}},
				}, fault)})
				if r.Records != 20 {
					t.Errorf("%d records, want 20\n%s", r.Records, r.Log)
				}
			})
		}
	}
}

// A session reads the dead letters that a replay must skip in one statement. On a slow connection that takes
// longer than the idle timeout of the other one, which holds the advisory lock.
func TestLockSurvivesASlowStartupQuery(t *testing.T) {
	setup := withStateTable(relay.WAL)
	setup.Shape.Keys = pgfake.UUID
	setup.DeadLetters = true
	setup.Delay = 30 * time.Millisecond
	setup.Buffer = 4 << 10
	r := mustPass(t, Plan{Setup: setup, Steps: []Step{
		{At: 30 * time.Second, Do: Pause{Topic: "app.order.created", For: 4 * time.Minute}},
		{At: time.Minute, Do: Write{Seed: 1, Rows: 32_000, Keys: 1, Only: 1}},
	}})
	if strings.Contains(r.Log, "57P05") {
		t.Errorf("the server has closed an idle connection\n%s", r.Log)
	}
}

// The slot replays a marked row that the new settings do not allow, while a newer event of its key already has
// a dead letter. A dead letter for the older one would be released after it.
func TestMarkedRowDoesNotFollowANewerDeadLetter(t *testing.T) {
	setup := plain(checkpoint.Mark)
	setup.Extended = true
	setup.DeadLetters = true
	r := mustPass(t, Plan{Setup: setup, Steps: []Step{
		{At: time.Second, Do: Write{Seed: 1, Rows: 2, Keys: 1, Only: 1}},
		{At: 3 * time.Second, Do: Reconfigure{Set: Settings{"ROUTER_TOPIC_ALLOW": "none"}}},
		{At: 6 * time.Second, Do: Write{Seed: 2, Rows: 3, Keys: 1, Only: 1}},
		{At: 9 * time.Second, Do: Blackout{Down: time.Second}},
		{At: 15 * time.Second, Do: Reconfigure{Set: Settings{"ROUTER_TOPIC_ALLOW": ""}}},
	}})
	if r.Records != 5 {
		t.Errorf("%d records, want 5\n%s", r.Records, r.Log)
	}
}

// The slot replays rows that RELAY_MODE=polling has published and deleted. A background release would queue
// their duplicates after the newer dead letters of their keys.
func TestReleaseEndsBeforePolledRowsAreReplayed(t *testing.T) {
	setup := withStateTable(relay.Auto)
	setup.Extended = true
	setup.DeadLetters = true
	setup.Exact = true
	setup.After = checkpoint.Delete
	setup.BatchRows = 2
	setup.Delay = 5 * time.Millisecond
	setup.Mixed = true
	seed := uint64(1)
	for setup.mode(seed, 1) != relay.WAL || setup.mode(seed, 2) != relay.Polling || setup.mode(seed, 3) != relay.Auto {
		seed++
	}

	mustPass(t, Plan{Seed: seed, Setup: setup, Expect: []Exception{Forgotten}, Steps: []Step{
		{At: 5 * time.Second, Do: Write{Seed: 1, Rows: 1, Keys: 1, Delete: true}},
		{At: 7 * time.Second, Do: Reconfigure{Set: Settings{"ROUTER_TOPIC_ALLOW": "app.order.created"}}},
		{At: 10 * time.Second, Do: Write{Seed: 2, Rows: 2, Keys: 1, Only: 1}},
		{At: 11 * time.Second, Do: Pause{Topic: "app.order.created", For: 8 * time.Second}},
		{At: 14 * time.Second, Do: Write{Seed: 3, Rows: 400, Keys: 1, Only: 1}},
		{At: 18 * time.Second, Do: Reconfigure{Set: Settings{"ROUTER_TOPIC_ALLOW": ""}}},
	}})
}

// Without walrelay_state, the slot replays a published row that the new settings do not allow. The table
// does not show that it was published, and its dead letter would be released after a newer one.
func TestReplayedRowIsNotDeadLetteredAfterANewerOne(t *testing.T) {
	for _, after := range []checkpoint.AfterPublish{checkpoint.Delete, checkpoint.Keep} {
		setup := plain(after)
		setup.Extended = true
		setup.DeadLetters = true
		r := mustPass(t, Plan{Setup: setup, Steps: []Step{
			{At: time.Second, Do: Write{Seed: 1, Rows: 2, Keys: 1, Only: 1}},
			{At: 3 * time.Second, Do: Reconfigure{Set: Settings{"ROUTER_TOPIC_ALLOW": "none"}}},
			{At: 6 * time.Second, Do: Write{Seed: 2, Rows: 3, Keys: 1, Only: 1}},
			{At: 9 * time.Second, Do: Blackout{Down: time.Second}},
			{At: 15 * time.Second, Do: Reconfigure{Set: Settings{"ROUTER_TOPIC_ALLOW": ""}}},
		}})
		if r.Records != 5 {
			t.Errorf("%s: %d records, want 5\n%s", after, r.Records, r.Log)
		}
	}
}

// The relay is killed inside a transaction, and is restarted with another publication. The published rows
// must not be replayed, because the new settings would dead-letter them.
func TestPublicationChangesInsideATransaction(t *testing.T) {
	setup := withStateTable(relay.WAL)
	setup.After = checkpoint.Delete
	setup.Exact = true
	setup.Delay = 30 * time.Millisecond
	setup.Extended = true
	setup.DeadLetters = true
	setup.Buffer = 4 << 10
	mustPass(t, Plan{Setup: setup, Steps: []Step{
		{At: 10 * time.Second, Do: Write{Seed: 1, Rows: 2000, Size: 1500, Keys: 1, Only: 1}},
		{At: 11 * time.Second, Do: Rename{Publication: "other"}},
		{At: 16 * time.Second, Do: Reconfigure{Set: Settings{"ROUTER_TOPIC_ALLOW": "none"}, For: 20 * time.Second, Kill: true}},
	}})
}

// After the kill, only the last dead letter shows how far the stream had got. A relay that halts instead must claim the
// progress with that position, because its claim makes the dead letter look outdated to the next relay.
func TestRefusedRelayKeepsThePositionOfTheLastDeadLetter(t *testing.T) { // seed 13084055
	setup := withStateTable(relay.WAL)
	setup.Extended = true
	setup.DeadLetters = true
	const written = 3100 * time.Millisecond
	r := mustPass(t, Plan{Setup: setup, Settings: Settings{"ROUTER_TOPIC_ALLOW": "*.created"}, Steps: []Step{
		{At: written - 100*time.Millisecond, Do: Write{Seed: 2, Rows: 1, Keys: 1, Only: 1}}, // the next write of the progress is due a second later
		{At: written, Do: Write{Seed: 1, Rows: 200, Keys: 50}},
		{At: written + 300*time.Millisecond, Do: Reconfigure{Set: Settings{"RELAY_ON_POISON": "halt", "ROUTER_TOPIC_ALLOW": ""}, Kill: true}},
		{At: written + 400*time.Millisecond, Do: Crash{Down: 100 * time.Millisecond}}, // rewinds the slot
	}})
	if r.Duplicates > 0 || !strings.Contains(r.Log, "would never publish them") {
		t.Errorf("%d duplicates, or no relay was refused\n%s", r.Duplicates, r.Log)
	}
}

// The slot replays a large transaction whose rows are marked, and which the new settings do not allow. Each batch of them
// restarts the session at the same LSN. The relay must not take that for a failure and wait longer each time.
func TestSkippedRowsOfOneTransactionAreProgress(t *testing.T) { // seed 1609875852
	setup := plain(checkpoint.Mark)
	setup.Extended = true
	setup.DeadLetters = true
	setup.Settle = 4
	r := mustPass(t, Plan{Setup: setup, Steps: []Step{
		{At: time.Second, Do: Write{Seed: 1, Rows: 400, Keys: 1, Only: 1}},
		{At: 6 * time.Second, Do: Reconfigure{Set: Settings{"ROUTER_TOPIC_ALLOW": "none"}}},
		{At: 9 * time.Second, Do: Blackout{Down: time.Second}},
	}})
	if r.Records != 400 || !strings.Contains(r.Log, "reload the blocked keys") {
		t.Errorf("%d records, want 400 and a replay that restarts the session\n%s", r.Records, r.Log)
	}
}

// A stream replays locked rows that have dead letters, and then a failover loses those dead letters. The relay must not
// remember the rows as published, whether it then streams or polls.
func TestReplayedRowsOfLostDeadLettersAreNotSkipped(t *testing.T) { // seed 1457 of TestSmallScenarios
	const s = time.Second
	for _, exact := range []bool{false, true} {
		for _, losesSlot := range []bool{false, true} {
			t.Run(fmt.Sprintf("exactly-once %v, slot lost %v", exact, losesSlot), func(t *testing.T) {
				setup := withStateTable(relay.Auto)
				setup.DeadLetters = true
				setup.Extended = true
				setup.Exact = exact
				setup.Delay = 2 * time.Millisecond
				p := Plan{Setup: setup, Settings: Settings{"RELAY_POISON_SCOPE": "row"}, Expect: []Exception{Missed, Forgotten}, Steps: []Step{
					{At: s, Do: Reconfigure{Set: Settings{allowList: "own.*"}, For: 40 * s}},
					{
						At: 5 * s,
						Do: LockedWrite{Write: Write{Seed: 1, Rows: 2, Keys: 1, Only: 1}, For: 20 * s},
					}, // after a few seconds, they get their dead letters without a mark
					{At: 10 * s, Do: Housekeeping{}}, // saves the slot
					{At: 15 * s, Do: Unplug{Relay: 0, For: s / 10}},
					{At: 17 * s, Do: Write{Seed: 2, Rows: 20, Keys: 8}}, // a checkpoint record is written only with an event
					{At: 19 * s, Do: promoteAfter{write: Write{Seed: 1}}},
				}}
				if losesSlot {
					p.Steps = append(p.Steps, Step{At: 19*s + time.Millisecond, Do: LoseSlot{}})
				}
				mustPass(t, p)
			})
		}
	}
}

// promoteAfter fails over to a standby that has the write, and nothing that followed it.
type promoteAfter struct{ write Write }

func (a promoteAfter) String() string {
	return fmt.Sprint("a standby that ends with transaction ", a.write.Seed, " is promoted")
}

func (a promoteAfter) do(w *world) {
	txns := w.pg.Txns()
	last := txns[slices.IndexFunc(txns, func(txn *pgfake.Txn) bool { return len(txn.Rows()) > 0 && txn.Rows()[0].EventID == a.write.eventID(0) })]
	w.outage(func() { w.rollBack(func() { w.pg.Promote(last.End) }) }, 0, 0)
}

// Locked rows get their dead letters without a mark, and the next relay reads them again after it has published some of
// those. Their duplicates must not be queued after the newer dead letters of their key.
func TestPendingRowKeepsThePlaceOfItsDeadLetter(t *testing.T) {
	const s, ms = time.Second, time.Millisecond
	setup := withStateTable(relay.Polling)
	setup.DeadLetters = true
	setup.Delay = ms
	setup.Review = time.Hour
	locked := func(seed uint64, poison Poison) Action {
		return LockedWrite{Write: Write{Seed: seed, Rows: 1, Keys: 1, Only: 1, Poison: poison}, For: 10 * s}
	}

	r := mustPass(t, Plan{Setup: setup, Steps: []Step{
		{
			At: 1200 * ms,
			Do: locked(1, Unroutable),
		}, {At: 1250 * ms, Do: locked(2, NoPoison)}, {At: 1300 * ms, Do: locked(3, Unroutable)}, {At: 1350 * ms, Do: locked(4, NoPoison)}, // one poll
		{At: 10 * s, Do: Kill{Relay: 0, Down: 5 * s}},
		{At: 11 * s, Do: Attend{}}, // discards the first row; the third is only known to be blocked
		{At: 20 * s, Do: Attend{}},
		{At: 25 * s, Do: Attend{}},
	}})
	if r.Duplicates == 0 {
		t.Errorf("no row was read again\n%s", r.Log)
	}
}

// A locked row was published as a dead letter, and the later rows of its key by the stream. After a restart of PostgreSQL,
// polling sends the first one again, so it must not mark the others from memory.
func TestPollingResendsTheRowsAfterAnUnlistedOne(t *testing.T) {
	const s = time.Second
	setup := defaults()
	setup.Slot = true
	setup.Relays = 1
	setup.Delay = 2 * time.Millisecond
	setup.Pace = 20 * time.Millisecond
	r := mustPass(t, Plan{Setup: setup, Steps: []Step{
		{At: s, Do: Pause{Topic: smallTopic, For: 8 * s}},
		{At: 6 * s, Do: LockedWrite{Write: Write{Seed: 1, Rows: 1, Keys: 1, Only: 1}, For: 24 * s}},
		{At: 6 * s, Do: AtCall{N: 1, Of: DeadLetterWrites, Limit: s}},
		{At: 6 * s, Do: Kill{Relay: 0, Down: 4 * s}}, // before the progress passes the dead letter
		{At: 15 * s, Do: Write{Seed: 2, Rows: 2, Keys: 1, Only: 1}},
		{At: 20 * s, Do: Crash{Down: s / 10}},
		{At: 20 * s, Do: AtCall{N: 1, Of: Leads, Limit: 10 * s}},
		{At: 20 * s, Do: DropSlot{}},
	}})
	if r.Duplicates != 3 {
		t.Errorf("%d duplicates, want one of each row\n%s", r.Duplicates, r.Log)
	}
}

// A locked row has its dead letter, but no mark. The stored progress must pass it, because it replaces the position of the
// last dead letter. Otherwise the next relay releases a blocked event, and then sends an older one of that key again.
func TestProgressPassesTheDeadLetterOfALockedRow(t *testing.T) {
	const s, ms = time.Second, time.Millisecond
	setup := defaults()
	setup.Slot = true
	setup.Relays = 1
	setup.Delay = ms
	setup.Review = time.Hour
	r := mustPass(t, Plan{Setup: setup, Steps: []Step{
		{At: 3000 * ms, Do: rowOfKey(1, 1, NoPoison)},
		{At: 3200 * ms, Do: rowOfKey(2, 1, NoPoison)}, // its progress is stored after the dead letters
		{At: 3300 * ms, Do: LockedWrite{Write: rowOfKey(3, 2, Unroutable), For: 20 * s}},
		{At: 3400 * ms, Do: rowOfKey(4, 3, NoPoison)}, {At: 3410 * ms, Do: rowOfKey(5, 3, Unroutable)}, {At: 3420 * ms, Do: rowOfKey(6, 3, NoPoison)},
		{At: 8 * s, Do: Kill{Relay: 0, Down: 2 * s}},
		{At: 9 * s, Do: Attend{}},
		{At: 30 * s, Do: Attend{}},
	}})
	if r.Duplicates > 0 {
		t.Errorf("%d duplicates\n%s", r.Duplicates, r.Log)
	}
}

// A stream deletes a published row while an earlier dead letter, which waits for a locked row, holds its progress back. After
// polling, the slot replays that row. If it passed for one that the application had deleted, it would follow the dead letters of its key.
func TestRowDeletedAheadOfTheProgressIsNotReplayed(t *testing.T) {
	const s = time.Second
	setup := withStateTable(relay.Auto)
	setup.After = checkpoint.Delete
	setup.Slot = true
	setup.DeadLetters = true
	setup.Delay = time.Millisecond
	setup.Review = time.Minute
	r := mustPass(t, Plan{Setup: setup, Steps: []Step{
		{At: 2 * s, Do: LockedWrite{Write: rowOfKey(1, 1, NoPoison), For: 6 * s}}, {At: 2 * s, Do: rowOfKey(2, 1, Unroutable)},
		{At: 3 * s, Do: rowOfKey(3, 2, NoPoison)}, {At: 4 * s, Do: rowOfKey(4, 2, Unroutable)}, {At: 5 * s, Do: rowOfKey(5, 2, NoPoison)},
		{At: 6 * s, Do: Kill{Relay: 0, Down: 3 * s}},
		{At: 7 * s, Do: FailStream{For: 10 * s}},
	}})
	if r.Duplicates != 1 {
		t.Errorf("%d duplicates, want only that of the locked row\n%s", r.Duplicates, r.Log)
	}
}

func rowOfKey(seed uint64, key int, poison Poison) Write {
	return Write{Seed: seed, Rows: 1, Keys: 1, Only: key, Poison: poison}
}
