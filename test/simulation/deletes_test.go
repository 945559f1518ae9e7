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
	erasedInFlight := []Step{{0, Write{Seed: 1, Rows: 1, Keys: 1}}, {0, Outage{Broker: -1, For: 6 * s}}, {3 * s, Erase{Rows: 1}}}
	for name, c := range map[string]struct {
		after   checkpoint.AfterPublish
		shards  int
		steps   []Step
		expect  []Exception
		dropped bool
	}{
		"no deletes":  {steps: []Step{few(3 * s)}, dropped: true},
		"streamed":    {steps: []Step{{3 * s, deleted}}},
		"other shard": {steps: []Step{{3 * s, deleted}}, shards: 2},
		"restart":     {steps: []Step{{3 * s, deleted}, {15 * s, Kill{0, s}}}},
		"slot cannot advance": {steps: []Step{
			{2 * s, Write{Seed: 2, Rows: 20, Keys: 10}},
			{4 * s, LockRows{Rows: 1, For: 50 * s}},
			{6 * s, OfflinePartition{busyTopic, 50 * s}},
			{7 * s, Write{Seed: 3, Rows: 20, Keys: 10, Delete: true}},
			{21 * s, Kill{0, s}},
		}},
		"polled": {steps: erasedInFlight},
		"replayed after polling": {after: checkpoint.Delete, expect: []Exception{Missed, Forgotten}, steps: []Step{
			{3 * s, FailStream{5 * s}}, {6 * s, deleted},
		}},
		// With delete, another leader may have removed these rows.
		"polled with delete":     {after: checkpoint.Delete, steps: erasedInFlight, dropped: true},
		"deleted before session": {after: checkpoint.Delete, steps: []Step{{3 * s, Kill{0, 3 * s}}, {4 * s, deleted}}, dropped: true},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			setup := withStateTable(relay.Auto)
			if setup.Shards = c.shards; c.after != "" {
				setup.After = c.after
			}
			claim := map[bool]string{false: "every slot exists", true: "a slot is dropped"}[c.dropped]
			mustPass(t, Plan{Setup: setup, Expect: c.expect, Steps: steps(c.steps, []Step{
				{20 * s, Outage{Broker: -1, For: 30 * s}},
				{21 * s, Write{Seed: 9, Rows: 20, Keys: 10}},
				{23 * s, WALBurst{s}},
				{45 * s, assertion{claim, func(w *world) bool { return lacksSlot(w) == c.dropped }}},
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
	streams := assertion{"the relay streams", func(w *world) bool { return w.replicas[0].process().relay.Status().Mode == string(relay.WAL) }}
	mustPass(t, Plan{Setup: setup, Steps: []Step{
		{3 * s, Write{Seed: 1, Rows: 1, Keys: 1, Delete: true}},
		{10 * s, untilPolling(func(c *pgfake.Catalog) { c.NoInserts = true })},
		{30 * s, streams},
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
		{3 * s, FailStream{5 * s}},                                       // the relay polls until 13 s
		{3 * s, Write{Seed: 1, Rows: 1, Keys: 1, Only: 2, Delete: true}}, // shows that the application deletes rows
		{6 * s, Write{Seed: 2, Rows: 1, Keys: 1, Only: 1, Delete: true}},
		{7 * s, Write{Seed: 3, Rows: 1, Keys: 1, Only: 1}},
		{12 * s, BusyWalsender{Rows: 1, For: 10 * s}},
		{17 * s, timeOut{"settle", 7 * s}},
		{18 * s, Terminate{}},
		{20 * s, BusyWalsender{Rows: 1, For: 5 * s}},
		{23 * s, Kill{0, 3 * s}},
	}})
	if r.Duplicates != 1 {
		t.Errorf("%d duplicates, want the polled row\n%s", r.Duplicates, r.Log)
	}
}
