package simulation

import (
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"

	"walrelay/checkpoint"
)

// countUnacknowledged stores the number of committed events that Kafka has not acknowledged.
type countUnacknowledged struct{ events *int }

func (countUnacknowledged) String() string { return "the unacknowledged events are counted" }

func (a countUnacknowledged) do(w *world) {
	*a.events = 0
	for _, e := range w.eventsOf(w.pg.Txns()) {
		if !w.ledger.resolved(e.row.EventID) {
			*a.events++
		}
	}
}

// If flushes are held, the events of at most two service times wait. Otherwise those of five do.
func TestFaultsWhileFlushesAreHeld(t *testing.T) {
	const (
		service    = 20 * time.Millisecond
		perService = 4
		faultAt    = 3*time.Second + time.Millisecond
	)

	for name, c := range map[string]struct {
		fault  Action
		linger string
	}{
		"crash":            {fault: Kill{Relay: 0, Down: time.Second}},
		"shutdown":         {fault: Term{Relay: 0, Timeout: 10 * time.Second}},
		"lost response":    {fault: CutKafka{Bytes: 10}},
		"rejected batch":   {fault: ProduceError{Err: kerr.InvalidRecord, Count: 1, For: time.Second}},
		"missing replicas": {fault: ProduceError{Err: kerr.NotEnoughReplicasAfterAppend, Count: 2, For: time.Second}},
		"lost leadership":  {fault: Unplug{Relay: 0, For: 5 * time.Second}},
		"without pacing":   {fault: Kill{Relay: 0, Down: time.Second}, linger: "0s"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			p := Plan{Setup: plain(checkpoint.Mark), Settings: Settings{"KAFKA_LINGER": c.linger}}
			p.Setup.Relays = 2
			p.Setup.DeadLetters = true

			var waiting int
			p.Steps = steps(every(2*time.Second, faultAt+10*service, service/perService, Write{Rows: 1, Keys: 1, Only: 1}), []Step{
				// Unlike Kafka, SlowReplicas also delays the requests from which the relay learns the network's round trip.
				{At: time.Second / 2, Do: Write{Seed: 1, Rows: 1, Keys: 1, Only: 1}},
				{At: time.Second, Do: SlowReplicas{Service: service, For: 5 * time.Second}},
				{At: faultAt - 1, Do: countUnacknowledged{events: &waiting}},
				{At: faultAt, Do: c.fault},
			})
			mustPass(t, p)

			held := waiting <= 2*perService+1
			if want := c.linger == ""; held != want {
				t.Errorf("%d events were unacknowledged before the fault; want flushes to be held: %t", waiting, want)
			}
		})
	}
}
