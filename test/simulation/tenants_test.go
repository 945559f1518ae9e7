package simulation

import (
	"strings"
	"testing"
	"time"

	"walrelay/relay"
)

// Generated scenarios violate no guarantee if the outbox shares its worker with publishing tenants, one
// of which is stuck, and the other tenants recover too.
func TestPooledScenariosWithTenants(t *testing.T) { runGenerated(t, themedRuns(), t.Name()) }

func withTenants(n int) Setup {
	setup := withStateTable(relay.Polling)
	setup.Pool = WokenPool
	setup.Delay = time.Millisecond
	setup.Tenants = n
	return setup
}

// tenantsFlow asserts that the healthy tenants of the first relay have published recently.
type tenantsFlow struct{}

func (tenantsFlow) String() string { return "the healthy tenants publish" }

func (tenantsFlow) do(w *world) {
	if late := w.lateTenants(w.replicas[0].process()); len(late) > 0 {
		w.violate(Progress, "the healthy tenants %v are delayed", late)
	}
}

// noBacklog asserts that the outbox has no pending row.
type noBacklog struct{}

func (noBacklog) String() string { return "no row is pending" }

func (noBacklog) do(w *world) {
	if n := w.pg.Unmarked(); n > 0 {
		w.violate(Progress, "%d rows are pending", n)
	}
}

func TestTroubledOutboxDoesNotDelayTenants(t *testing.T) {
	const s = time.Second
	for name, trouble := range map[string]Action{
		"locked table":      LockTable{For: 20 * s},
		"locked state":      LockState{For: 20 * s},
		"locked rows":       LockRows{Rows: 3, For: 20 * s},
		"offline partition": OfflinePartition{Topic: busyTopic, For: 20 * s},
		"missing topic":     CloseTopic{Topic: busyTopic, For: 20 * s},
		"missing ACL":       CloseTopic{Topic: busyTopic, Exists: true, For: 20 * s},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			mustPass(t, Plan{Setup: withTenants(2), Steps: steps(every(3*s, 24*s, s/2, tenantsFlow{}), []Step{
				{At: 3 * s, Do: Write{Seed: 1, Rows: 5, Keys: 20, Only: 1}},
				{At: 3 * s, Do: trouble},
				{At: 4 * s, Do: Write{Seed: 2, Rows: 50, Keys: 20, Only: 1}},
				{At: 4 * s, Do: Write{Seed: 3, Rows: 50, Keys: 20}},
			})})
		})
	}
}

func TestStuckTenantsDoNotDelayOthers(t *testing.T) {
	const s, stuck = time.Second, 10
	plan := steps(load(4*s, 20*s, s), every(4*s+s/2, 20*s, s, noBacklog{}), every(3*s, 20*s, s, tenantsFlow{}))
	for i := range stuck {
		plan = steps(plan, []Step{{At: 3 * s, Do: stuckTenant{Tenant: i}}})
	}
	if r := mustPass(t, Plan{Setup: withTenants(stuck + 2), Steps: plan}); r.Duplicates > 0 {
		t.Errorf("%d duplicates", r.Duplicates)
	}
}

// A request is delayed in the network for 15 s, and meanwhile the worker loses its connection.
func TestPooledTableKeepsADelayedRequest(t *testing.T) {
	const s = time.Second
	r := mustPass(t, Plan{Setup: withTenants(0), Steps: []Step{
		{At: s, Do: Write{Seed: 1, Rows: 1, Keys: 1, Only: 1}},
		{At: 4 * s, Do: StallKafka{For: 15 * s}},
		{At: 4 * s, Do: Write{Seed: 2, Rows: 1, Keys: 1, Only: 1}},
		{At: 6 * s, Do: Terminate{}},
		{At: 7 * s, Do: Write{Seed: 3, Rows: 1, Keys: 1, Only: 1}},
	}})
	if strings.Contains(r.Log, "kafka client replaced") || len(r.Excepted) > 0 {
		t.Errorf("the request was abandoned; exceptions: %v\n%s", r.Excepted, r.Log)
	}
}

// acknowledgedPause asserts that the relay has applied a pause.
type acknowledgedPause struct{}

func (acknowledgedPause) String() string { return "the pause is acknowledged" }

func (acknowledgedPause) do(w *world) {
	if !w.pg.PauseAcknowledged("") {
		w.violate(Progress, "the pause waits for Kafka")
	}
}

func TestPooledTablePausesDuringKafkaOutage(t *testing.T) {
	const s = time.Second
	for name, first := range map[string]Action{"known topic": Write{Seed: 1, Rows: 5, Keys: 1, Only: 1}, "first lookup": Housekeeping{}} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			mustPass(t, Plan{Setup: withTenants(2), Steps: []Step{
				{At: s, Do: first},
				{At: 4*s + s/4, Do: Outage{Broker: -1, For: 30 * s}},
				{At: 5 * s, Do: Write{Seed: 2, Rows: 5, Keys: 1, Only: 1}},
				{At: 7 * s, Do: Pause{For: 20 * s}},
				{At: 20 * s, Do: acknowledgedPause{}},
			}})
		})
	}
}

// stalledSlot makes the replication connections half open.
type stalledSlot struct{ For time.Duration }

func (stalledSlot) String() string { return "nothing passes on the replication connection" }

func (a stalledSlot) do(w *world) {
	links := w.postgresLinks("")
	link := links[len(links)-1] // the slot is created last
	link.Stall()
	w.later(a.For, link.Resume)
}

func TestTableIsPolledIfTheSlotDoesNotWakeIt(t *testing.T) {
	const s = time.Second
	for name, fault := range map[string]Action{"late": stalledSlot{For: 25 * s}, "unpublished": Unpublish{For: 25 * s}} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			mustPass(t, Plan{Setup: withTenants(0), Steps: []Step{
				{At: 2 * s, Do: fault},
				few(3 * s),
				{At: 8 * s, Do: noBacklog{}},
				few(12 * s),
				{At: 13 * s, Do: noBacklog{}},
			}})
		})
	}
}
