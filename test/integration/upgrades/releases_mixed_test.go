package upgrades

import (
	"fmt"
	"strings"
	"testing"

	"walrelay/test/harness"
	"walrelay/test/harness/logcheck"
	"walrelay/test/harness/oracle"
	"walrelay/test/integration/fixture"
)

// replica is one of two processes that run on the same table at the same time.
type replica struct {
	program  program
	mode     string
	pipeline string // the value of RELAY_PIPELINES

	process *fixture.Binary
}

func (r *replica) String() string {
	return strings.TrimSpace(fmt.Sprintf("%s %s %s", r.program, r.mode, r.pipeline))
}

func (r *replica) start(t *testing.T, f *fixture.Fixture) {
	t.Helper()
	environ := append(f.Environ(), "RELAY_MODE="+r.mode, "RELAY_PIPELINES="+r.pipeline)
	r.process = fixture.Program(t, r.program.path(t), environ, "run").Ready(t)
}

// hasLed reports whether the process has ever begun to stream or poll.
func (r *replica) hasLed() bool {
	log := r.process.Log()
	return strings.Contains(log, `"msg":"streaming"`) || strings.Contains(log, `"msg":"polling"`)
}

// reachedItsMode reports whether the process leads in its own mode. A relay that first polls for the rows that its
// slot lacks releases the lock before it streams, and a standby may then take over.
func (r *replica) reachedItsMode() bool {
	return r.mode == "polling" && r.hasLed() || strings.Contains(r.process.Log(), `"msg":"streaming"`)
}

// stopUnwarned stops a relay that must not have taken another release's settings for different ones.
func stopUnwarned(t *testing.T, relay *fixture.Binary) {
	t.Helper()
	relay.Stop(t)
	logcheck.Absent(t, relay.Log(), "has other settings")
	logcheck.Absent(t, relay.Log(), clusterReplaced)
}

// During a rolling upgrade or rollback, each version remains a standby until the other has exited.
// Delivery is at-least-once, so that Kafka would neither fence a second leader nor hide its duplicates.
func TestMixedDeploymentHasOneLeader(t *testing.T) { testMixedDeployment(t, latestRelease) }

func testMixedDeployment(t *testing.T, released program) {
	t.Parallel()
	for _, pair := range [][2]*replica{
		{{program: released, mode: "wal"}, {program: current, mode: "wal"}},
		{{program: released, mode: "polling"}, {program: current, mode: "polling"}},
		{{program: released, mode: "wal"}, {program: current, mode: "polling"}},
		{{program: released, mode: "polling", pipeline: "orders"}, {program: current, mode: "polling", pipeline: "orders"}},
		{{program: released, mode: "polling"}, {program: current, mode: "wal", pipeline: "orders"}},
	} {
		leader := pair[0]
		standby := pair[1]
		t.Run(fmt.Sprintf("%v and %v", leader, standby), func(t *testing.T) {
			t.Parallel()
			f := newTable(t, released, "wal", "at-least-once")
			leader.start(t, f)
			load := f.StartLoad(t, oracle.Load{Writers: 1, Rows: 5, Mixed: true})

			for range 2 {
				fixture.Await(t, leader.String()+" is the leader", leader.reachedItsMode)
				standby.start(t, f) // a relay is ready only after it has competed for the table
				f.More(t, 125)
				if standby.hasLed() {
					t.Fatalf("%v became a leader while %v was running:\n%s", standby, leader, standby.process.Log())
				}
				stopUnwarned(t, leader.process)
				leader, standby = standby, leader
			}
			fixture.Await(t, leader.String()+" is the leader again", leader.hasLed)

			f.More(t, 50)
			committed := load.Stop()
			f.Settled(t)
			stopUnwarned(t, leader.process)
			if v := f.Verify(t, committed); len(v.Repeated) > 0 {
				t.Errorf("%d of %d events were published twice", len(v.Repeated), len(committed))
			}
		})
	}
}

func TestLeaderWithoutKafkaYieldsToAnotherRelease(t *testing.T) {
	harness.Only(t, harness.Long)
	t.Parallel()
	for _, pair := range [][2]program{{latestRelease, current}, {current, latestRelease}} {
		t.Run(fmt.Sprintf("%v to %v", pair[0], pair[1]), func(t *testing.T) {
			t.Parallel()
			f := newTable(t, latestRelease, "wal", "at-least-once")
			unreachable := harness.NewProxy(t)
			unreachable.Refuse()
			leader := &replica{}
			standby := &replica{program: pair[1], mode: "wal"}
			leader.process = fixture.Program(t, pair[0].path(t), append(f.Environ(), "KAFKA_BROKERS="+unreachable.Addr()), "run")
			fixture.Await(t, "the relay without Kafka is the leader", leader.hasLed)

			standby.start(t, f)
			fixture.Await(t, "the standby takes over", standby.hasLed)
			if log := leader.process.Log(); !strings.Contains(log, "yielding to a standby") {
				t.Errorf("the leader did not yield:\n%s", log)
			}
			leader.process.Stop(t)
			standby.process.Stop(t)
		})
	}
}
