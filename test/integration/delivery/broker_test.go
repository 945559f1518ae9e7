package delivery

import (
	"testing"
	"time"

	"walrelay/internal/app/localdev"
	"walrelay/test/harness"
	"walrelay/test/harness/oracle"
	"walrelay/test/integration/fixture"
)

const (
	// outage is the broker's minimum downtime.
	outage = 20 * time.Second

	// stopLimit bounds a PostgreSQL shutdown during the outage. The relay waits five seconds for
	// Kafka.
	stopLimit = 10 * time.Second
)

// Three relays survive a broker outage. One is under constant load. The other two must disconnect
// when their servers shut down, because a walsender waits for its client to confirm everything. A
// relay that is reading detects the shutdown from the burst of keepalives; one with a full window
// detects it on its SQL connection.
func TestBrokerOutage(t *testing.T) {
	t.Parallel()
	k := harness.OwnKafka(t)
	reading := newStopping(t, k)
	full := newStopping(t, k)
	f := fixture.New(t, fixture.To(k))
	r := f.Relay(t).Ready(t)
	load := f.StartLoad(t, oracle.Load{Rows: 3})
	f.More(t, 300)

	k.Kill(t)
	back := time.After(outage)
	reading.write(t, 50, 50)
	full.write(t, 40_000, 4000) // the byte limit fills the window before the row limit
	r.Await(t, "kafka unreachable")
	if r.Relay.Ready() == nil {
		t.Error("the relay is ready without a broker")
	}

	reading.restart(t)
	full.restart(t)
	<-back
	k.Start(t)
	r.Await(t, "kafka reachable again")

	r.Ready(t)
	f.More(t, 300)
	committed := load.Stop()
	f.Settled(t)
	r.Stop(t)
	v := f.Verify(t, committed)
	t.Logf("written %d, lost %d, duplicates %d, sessions ended %d", len(committed), len(v.Lost), v.Duplicates, r.Reconnects(t))
	reading.verify(t)
	full.verify(t)
}

// stopping is a relay whose server shuts down during the outage.
type stopping struct {
	*fixture.Fixture
	server    *harness.Server
	relay     *fixture.Relay
	committed []oracle.Committed
}

// newStopping returns once the relay is publishing.
func newStopping(t *testing.T, k *harness.Cluster) *stopping {
	t.Helper()
	server := harness.Fresh(t, harness.NoSync())
	s := &stopping{Fixture: fixture.New(t, fixture.On(server), fixture.To(k)), server: server}
	s.relay = s.Relay(t).Ready(t)
	s.committed = oracle.Load{Until: 100}.Run(t.Context(), t, s.DB, s.Table)
	s.Events(t, 100)
	s.Settled(t)
	return s
}

// write inserts rows and waits until at least inFlight are in flight.
func (s *stopping) write(t *testing.T, rows, inFlight int) {
	t.Helper()
	s.committed = append(s.committed, oracle.Load{Until: rows, Rows: 500}.Run(t.Context(), t, s.DB, s.Table)...)
	fixture.Await(t, "rows are in flight", func() bool { return s.relay.Status().InFlight >= inFlight })
}

func (s *stopping) restart(t *testing.T) {
	t.Helper()
	n := s.relay.Status().InFlight
	began := time.Now()
	if err := s.server.Control().Stop(fixture.Within(t, fixture.Limit), localdev.Fast); err != nil {
		t.Fatal(err)
	}

	took := time.Since(began)
	t.Logf("PostgreSQL stopped in %v, with %d rows in flight and Kafka unavailable", took.Round(time.Millisecond), n)
	if took > stopLimit {
		t.Errorf("PostgreSQL took %v to stop", took)
	}
	if err := s.server.Control().Start(t.Context()); err != nil {
		t.Fatal(err)
	}
}

func (s *stopping) verify(t *testing.T) {
	t.Helper()
	s.Settled(t)
	s.relay.Stop(t)
	if v := s.Verify(t, s.committed); v.Duplicates > 0 {
		t.Errorf("%d events were published twice by one process", v.Duplicates)
	}
}
