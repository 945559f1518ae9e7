package simulation

import (
	"testing"
	"time"

	"walrelay/relay"
)

// eachPool runs a test with and without the temporary slot.
func eachPool(t *testing.T, test func(*testing.T, Setup)) {
	for _, how := range []Pooling{PolledPool, WokenPool} {
		t.Run(string(how), func(t *testing.T) {
			t.Parallel()
			setup := withStateTable(relay.Polling)
			setup.Pool = how
			setup.Delay = time.Millisecond
			test(t, setup)
		})
	}
}

// turnsResume asserts that the neighbour has had a turn recently, and that the outbox has a backlog.
type turnsResume struct{}

func (turnsResume) String() string { return "the neighbour has turns while rows are pending" }

func (turnsResume) do(w *world) {
	if waited := time.Since(*w.replicas[0].process().pool.lastTurn.Load()); waited > 2*maxTurnPause || w.pg.Unmarked() == 0 {
		w.violate(Progress, "the neighbour's last turn was %v ago, and %d rows are pending", waited, w.pg.Unmarked())
	}
}

func TestPooledTableYieldsWhileItsPartitionIsOffline(t *testing.T) {
	const s = time.Second
	eachPool(t, func(t *testing.T, setup Setup) {
		mustPass(t, Plan{Setup: setup, Steps: steps(load(s, 70*s, 2*s), every(5*s, 60*s, 5*s, turnsResume{}), []Step{
			{At: s, Do: Write{Seed: 1, Rows: 50, Keys: 3}},
			{At: 3 * s, Do: OfflinePartition{Topic: busyTopic, For: 60 * s}},
			{At: 4 * s, Do: Write{Seed: 2, Rows: 50, Keys: 20, Only: 1}},
		})})
	})
}

// The standby publishes the same keys while Kafka has not answered the former leader.
func TestWorkerLosesItsConnectionWithRecordsInFlight(t *testing.T) {
	const s = time.Second
	eachPool(t, func(t *testing.T, setup Setup) {
		setup.Relays = 2
		r := mustPass(t, Plan{Setup: setup, Steps: steps(load(9*s, 30*s, s), []Step{
			{At: s, Do: Write{Seed: 1, Rows: 50, Keys: 3}},
			{At: 5 * s, Do: IsolateLeader{Broker: -1, For: 15 * s}},
			{At: 6 * s, Do: Write{Seed: 2, Rows: 50, Keys: 3}},
			{At: 8 * s, Do: inFlight{}},
			{At: 8 * s, Do: Unplug{Relay: 0, For: 5 * s}},
		})})
		if r.Duplicates > 0 || len(r.Excepted) > 0 {
			t.Errorf("%d duplicates, exceptions: %v\n%s", r.Duplicates, r.Excepted, r.Log)
		}
	})
}

// inFlight asserts that the first relay waits for Kafka.
type inFlight struct{}

func (inFlight) String() string { return "relay 0 has records in flight" }

func (inFlight) do(w *world) {
	if w.replicas[0].process().relay.Status().InFlight == 0 {
		w.violate(Progress, "relay 0 has no record in flight")
	}
}

// exited asserts that the first relay has no process and no connection.
type exited struct{}

func (exited) String() string { return "relay 0 has exited" }

func (exited) do(w *world) {
	if links := len(w.postgresLinks("")); w.replicas[0].process() != nil || links > 0 {
		w.violate(NothingRuns, "relay 0 still runs, or has left some of %d connections to PostgreSQL", links)
	}
}

func TestSecondSignalStopsPoolDuringKafkaOutage(t *testing.T) {
	const s = time.Second
	eachPool(t, func(t *testing.T, setup Setup) {
		mustPass(t, Plan{Setup: setup, Steps: []Step{
			{At: s, Do: Write{Seed: 1, Rows: 50, Keys: 3}},
			{At: 5 * s, Do: Outage{Broker: -1, For: time.Minute}},
			{At: 6 * s, Do: Write{Seed: 2, Rows: 50, Keys: 3}},
			{At: 8 * s, Do: inFlight{}},
			{At: 8 * s, Do: Term{Relay: 0, Timeout: s, Down: 10 * s}},
			{At: 9*s + closeTime, Do: exited{}},
		}})
	})
}

func TestPoolReportsDeletedRows(t *testing.T) {
	setup := withStateTable(relay.Polling)
	setup.Pool = WokenPool
	r := mustPass(t, Plan{Setup: setup, Expect: []Exception{Missed}, Steps: []Step{
		few(2 * time.Second), {At: 5 * time.Second, Do: Write{Seed: 1, Rows: 3, Keys: 3, Delete: true}},
	}})
	if !deletedReport.MatchString(r.Log) {
		t.Errorf("no loss is reported:\n%s", r.Log)
	}
}
