package simulation

import (
	"regexp"
	"testing"
	"time"
)

// Faults between two streams cause no loss, no duplicate and no unmarked row. HoldSlot makes
// sessions fail after they have claimed the progress row and before they stream.
func TestFaultsBetweenStreams(t *testing.T) {
	const ms = time.Millisecond
	for _, c := range []resumeCase{
		{name: "a new leader crashes before it streams", in: havingState(settling(streams())), steps: []Step{
			{At: 500 * ms, Do: LockTable{For: 30 * time.Second}}, few(time.Second),
			{At: 8 * time.Second, Do: Kill{Relay: 0, Down: time.Second}},
			{At: 8500 * ms, Do: HoldSlot{For: 5 * time.Second}},
			{At: 12 * time.Second, Do: Kill{Relay: 0, Down: time.Second}},
		}},
		{name: "a restored server passes the old position before the relay streams", in: streams()[:2], steps: []Step{
			few(time.Second), few(6500 * ms), few(7 * time.Second),
			{At: 7903 * ms, Do: Restore{Down: 500 * ms}},
			{At: 8413 * ms, Do: HoldSlot{For: 5 * time.Second}},
			few(8420 * ms), {At: 8500 * ms, Do: Write{Seed: 7, Rows: 50, Keys: 3, Size: 1300}},
		}},
		{name: "a failover loses the updates of confirmed rows", in: exactly(streams()[:1]), steps: []Step{
			few(time.Second), few(4 * time.Second), {At: 4590 * ms, Do: Housekeeping{}},
			{At: 4600 * ms, Do: Promote{Down: 500 * ms, Bare: true}}, few(8 * time.Second),
		}},
	} {
		for _, setup := range c.in {
			t.Run(c.name+"/"+short(setup), func(t *testing.T) {
				t.Parallel()
				if r := mustPass(t, Plan{Setup: setup, Steps: c.steps}); r.Duplicates > 0 || r.Unsettled > 0 {
					t.Errorf("%d duplicates, %d unmarked rows\n%s\n%s", r.Duplicates, r.Unsettled, r.Plan, r.Log)
				}
			})
		}
	}
}

// A crash between the Kafka commit of a retried dead letter and its update in PostgreSQL causes no
// duplicate. That interval is one round trip, so a run without the crash locates it first.
func TestCrashDuringDeadLetterRetry(t *testing.T) {
	retried := regexp.MustCompile(`t=(\S+) level=INFO msg="published dead letters"`)
	retry := []Step{
		{At: 2 * time.Second, Do: Write{Seed: 3, Rows: 5, Keys: 1, Poison: Unroutable}},
		{At: 3 * time.Second, Do: Write{Seed: 4, Rows: 5, Keys: 1}},
		{At: 4 * time.Second, Do: review{}},
	}

	for _, setup := range withDeadLetters(exactly([]Setup{streams()[1], tables()[0]})) {
		t.Run(short(setup), func(t *testing.T) {
			t.Parallel()
			setup.Delay = 5 * time.Millisecond
			match := retried.FindStringSubmatch(mustPass(t, Plan{Setup: setup, Steps: retry}).Log)
			if match == nil {
				t.Fatal("no dead letter was published")
			}

			end, err := time.ParseDuration(match[1])
			if err != nil {
				t.Fatal(err)
			}
			for at := end - 30*setup.Delay; at < end; at += setup.Delay {
				r := mustPass(t, Plan{Setup: setup, Steps: steps(retry, []Step{{At: at, Do: Kill{Relay: 0, Down: time.Second}}})})
				if r.Duplicates > 0 {
					t.Fatalf("crash at %v: %d duplicates\n%s", at, r.Duplicates, r.Log)
				}
			}
		})
	}
}
