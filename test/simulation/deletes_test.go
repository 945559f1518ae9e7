package simulation

import (
	"testing"
	"time"

	"walrelay/checkpoint"
	"walrelay/relay"
	"walrelay/test/pgfake"
)

// These scenarios test how the relay learns that the application deletes rows, and what follows. They must not depend on the wording of the log.

// In the first 20 s, a relay may see a deleted row. Then the slot passes its limit during a Kafka outage.
func TestOnlyObservedDeletesProtectTheSlot(t *testing.T) {
	const s = time.Second
	deleted := Write{Seed: 1, Rows: 1, Keys: 1, Delete: true}
	erasedInFlight := []Step{{At: 0, Do: Write{Seed: 1, Rows: 1, Keys: 1}}, {At: 0, Do: Outage{Broker: -1, For: 6 * s}}, {At: 3 * s, Do: Erase{Rows: 1}}}
	for name, c := range map[string]struct {
		after   checkpoint.AfterPublish
		shards  int
		steps   []Step
		expect  []Exception
		dropped bool
	}{
		"no deletes":  {steps: []Step{few(3 * s)}, dropped: true},
		"streamed":    {steps: []Step{{At: 3 * s, Do: deleted}}},
		"other shard": {steps: []Step{{At: 3 * s, Do: deleted}}, shards: 2},
		"restart":     {steps: []Step{{At: 3 * s, Do: deleted}, {At: 15 * s, Do: Kill{Relay: 0, Down: s}}}},
		"slot cannot advance": {steps: []Step{
			{At: 2 * s, Do: Write{Seed: 2, Rows: 20, Keys: 10}},
			{At: 4 * s, Do: LockRows{Rows: 1, For: 50 * s}},
			{At: 6 * s, Do: OfflinePartition{Topic: busyTopic, For: 50 * s}},
			{At: 7 * s, Do: Write{Seed: 3, Rows: 20, Keys: 10, Delete: true}},
			{At: 19 * s, Do: assertion{claim: "the delete is stored", holds: func(w *world) bool { return w.pg.HasStoredDeletes() }}},
			{At: 21 * s, Do: Kill{Relay: 0, Down: s}},
		}},
		"polled": {steps: erasedInFlight},
		"replayed after polling": {after: checkpoint.Delete, expect: []Exception{Missed, Forgotten}, steps: []Step{
			{At: 3 * s, Do: FailStream{For: 5 * s}}, {At: 6 * s, Do: deleted},
		}},
		// With delete, another leader may have removed these rows.
		"polled with delete":     {after: checkpoint.Delete, steps: erasedInFlight, dropped: true},
		"deleted before session": {after: checkpoint.Delete, steps: []Step{{At: 3 * s, Do: Kill{Relay: 0, Down: 3 * s}}, {At: 4 * s, Do: deleted}}, dropped: true},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			setup := withStateTable(relay.Auto)
			if setup.Shards = c.shards; c.after != "" {
				setup.After = c.after
			}

			claim := map[bool]string{false: "every slot exists", true: "a slot is dropped"}[c.dropped]
			mustPass(t, Plan{Setup: setup, Expect: c.expect, Steps: steps(c.steps, []Step{
				{At: 20 * s, Do: Outage{Broker: -1, For: 30 * s}},
				{At: 21 * s, Do: Write{Seed: 9, Rows: 20, Keys: 10}},
				{At: 23 * s, Do: WALBurst{For: s}},
				{At: 45 * s, Do: assertion{claim: claim, holds: func(w *world) bool { return lacksSlot(w) == c.dropped }}},
			})})
		})
	}
}

func lacksSlot(w *world) bool {
	for _, id := range w.shards() {
		if _, exists := w.pg.Slot(id.Name(w.slot())); !exists {
			return true
		}
	}
	return false
}

// Polling misses the deleted rows, so the relay does not wait for REPLICATION_RETRY_INTERVAL.
func TestRelayHurriesBackToTheStreamIfRowsAreDeleted(t *testing.T) {
	const s = time.Second
	setup := withStateTable(relay.Auto)
	setup.Retry = 2 * time.Minute
	streams := assertion{claim: "the relay streams", holds: func(w *world) bool { return w.replicas[0].process().relay.Status().Mode == string(relay.WAL) }}
	mustPass(t, Plan{Setup: setup, Steps: []Step{
		{At: 3 * s, Do: Write{Seed: 1, Rows: 1, Keys: 1, Delete: true}},
		{At: 10 * s, Do: untilPolling(func(c *pgfake.Catalog) { c.NoInserts = true })},
		{At: 30 * s, Do: streams},
	}})
}

// The stream publishes a deleted row after polling has published the next row of its key, and the relay crashes before it has
// settled it. Its successor need not publish the deleted row again, but must publish the polled one.
func TestPolledRowFollowsADeletedOneAfterACrash(t *testing.T) {
	const s = time.Second
	setup := withStateTable(relay.Auto)
	setup.After = checkpoint.Delete
	setup.Retry = 10 * s
	r := mustPass(t, Plan{Setup: setup, Expect: []Exception{Missed, Forgotten}, Steps: []Step{
		{At: 3 * s, Do: FailStream{For: 5 * s}},                                  // the relay polls until 13 s
		{At: 3 * s, Do: Write{Seed: 1, Rows: 1, Keys: 1, Only: 2, Delete: true}}, // shows that the application deletes rows
		{At: 6 * s, Do: Write{Seed: 2, Rows: 1, Keys: 1, Only: 1, Delete: true}},
		{At: 7 * s, Do: Write{Seed: 3, Rows: 1, Keys: 1, Only: 1}},
		{At: 12 * s, Do: BusyWalsender{Rows: 1, For: 10 * s}},
		{At: 17 * s, Do: timeOut{tag: "settle", For: 7 * s}},
		{At: 18 * s, Do: Terminate{}},
		{At: 20 * s, Do: BusyWalsender{Rows: 1, For: 5 * s}},
		{At: 23 * s, Do: Kill{Relay: 0, Down: 3 * s}},
	}})
	if r.Duplicates != 1 {
		t.Errorf("%d duplicates, want the polled row\n%s", r.Duplicates, r.Log)
	}
}
