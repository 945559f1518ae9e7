package delivery

import (
	"testing"
	"time"

	"walrelay/internal/localdev"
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

// Relays survive crashes of their broker. They share one, because each of its starts is expensive.
//
// The first crash is a long outage. Of three at-least-once relays, one is under load. The other two must disconnect
// when their servers shut down, because a walsender waits for its client to confirm everything. A relay that is
// reading detects the shutdown from the burst of keepalives; one with a full window detects it on its SQL connection.
//
// The exactly-once relays go through every crash, while their transactions are open or committing.
func TestBrokerOutage(t *testing.T) {
	t.Parallel()
	k := harness.OwnKafka(t)
	reading := newStopping(t, k)
	full := newStopping(t, k)
	atLeastOnce := newLoaded(t, fixture.New(t, fixture.To(k)))
	wal := newLoaded(t, newFixture(t, "wal", fixture.To(k)))
	polling := newLoaded(t, newFixture(t, "polling", fixture.To(k)))

	killUnderLoad(t, k, atLeastOnce, wal, polling)
	back := time.After(outage)
	reading.write(t, 50, 50)
	full.write(t, 40_000, 4000) // the byte limit fills the window before the row limit
	r := atLeastOnce.relay
	r.Await(t, "kafka unreachable")
	if r.Relay.Ready() == nil {
		t.Error("the relay is ready without a broker")
	}

	reading.restart(t)
	full.restart(t)
	<-back
	k.Start(t)
	atLeastOnce.startLoad(t)
	r.Await(t, "kafka reachable again")

	r.Ready(t)
	atLeastOnce.finish(t)
	v := atLeastOnce.Verify(t, atLeastOnce.committed)
	t.Logf("written %d, lost %d, duplicates %d, sessions ended %d", len(atLeastOnce.committed), len(v.Lost), v.Duplicates, r.Reconnects(t))
	reading.verify(t)
	full.verify(t)

	killUnderLoad(t, k, wal, polling)
	k.Start(t)
	wal.More(t, 200) // so that the next crash can meet the catch-up
	polling.More(t, 200)
	k.Kill(t)
	k.Start(t)

	for _, l := range []*loaded{wal, polling} {
		l.startLoad(t)
		l.finish(t)
		verify(t, l.Fixture, l.committed)
	}
}

// loaded is a relay that is under load when its broker crashes, and again after the restart.
type loaded struct {
	*fixture.Fixture
	relay     *fixture.Relay
	load      *fixture.Load
	committed []oracle.Committed // without the rows of the running load
}

func newLoaded(t *testing.T, f *fixture.Fixture) *loaded {
	t.Helper()
	return &loaded{Fixture: f, relay: f.Relay(t).Ready(t)}
}

// killUnderLoad kills the broker while all the relays publish, and leaves each with a backlog.
func killUnderLoad(t *testing.T, k *harness.Cluster, relays ...*loaded) {
	t.Helper()
	for _, l := range relays {
		l.startLoad(t)
	}
	for _, l := range relays {
		l.awaitLoad(t)
	}

	k.Kill(t)
	for _, l := range relays {
		l.stopLoad()
	}
	for _, l := range relays {
		l.committed = append(l.committed, oracle.Load{Writers: 1, Until: 2000, Rows: 50}.Run(t.Context(), t, l.DB, l.Table)...)
	}
}

func (l *loaded) startLoad(t *testing.T) {
	t.Helper()
	l.load = l.StartLoad(t, oracle.Load{Rows: 3})
}

// awaitLoad waits until the relay has recovered and publishes the rows of the running load.
func (l *loaded) awaitLoad(t *testing.T) {
	t.Helper()
	if _, err := l.Consumer(t).Events(fixture.Within(t, 2*fixture.Limit), len(l.committed)+200); err != nil {
		t.Fatal(err)
	}
}

func (l *loaded) stopLoad() { l.committed = append(l.committed, l.load.Stop()...) }

// finish stops the load and the relay, once all rows are published.
func (l *loaded) finish(t *testing.T) {
	t.Helper()
	l.awaitLoad(t)
	l.stopLoad()
	l.Settled(t)
	l.relay.Stop(t)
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
	s.Events(t, len(s.committed)) // Settled would count the backlog at each poll
	s.Settled(t)
	s.relay.Stop(t)
	if v := s.Verify(t, s.committed); v.Duplicates > 0 {
		t.Errorf("%d events were published twice by one process", v.Duplicates)
	}
}
