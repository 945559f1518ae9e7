package chaos

import (
	"context"
	"fmt"
	"math/rand/v2"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"

	"walrelay/test/harness"
	"walrelay/test/integration/fixture"
)

const (
	// pool is the mode with OUTBOX_TABLES. It has its own faults and checks, and is always at-least-once.
	pool = "pool"

	initialTenants = 16
	poolWriters    = 2
)

// fleet is the state of a run in pool mode. The oldest tenant has the only slot of the budget, and the
// others are pooled. Unless noted, only the test's goroutine may call its methods.
type fleet struct {
	t        *testing.T
	f        *fixture.Fixture
	settings []string // in addition to the fixture's
	began    time.Time
	replicas [2]*fixture.Binary
	started  []*fixture.Binary // including those that have exited
	names    int               // number of schema names generated
	freed    []string          // names that a tenant has had and none has now

	mu struct {
		sync.Mutex
		tenants []*tenant // oldest first, without the dropped ones
		events  []tenantEvent
	}
}

func poolChaos(t *testing.T) {
	which, err := regexp.Compile(*only)
	if err != nil {
		t.Fatal(err)
	}

	chosen := slices.DeleteFunc(poolFaults(), func(f poolFault) bool { return !which.MatchString(f.kind) })
	if len(chosen) == 0 {
		t.Fatalf("no kind of fault matches %q", *only)
	}

	w := newFleet(t)
	length := *duration
	if length < longRun {
		length /= 4 // there are few kinds of fault, and none is an outage
	}

	stopWrites := w.startWriters()
	r := rand.New(rand.NewPCG(*seed, 0))
	for step := 0; step < len(chosen) || time.Since(w.began) < length; step++ {
		if step%len(chosen) == 0 {
			r.Shuffle(len(chosen), func(i, j int) { chosen[i], chosen[j] = chosen[j], chosen[i] })
		}
		f := chosen[step%len(chosen)]
		w.log("%-28s %s", f.kind, f.run(w, r))
		if r.IntN(2) == 0 { // otherwise the next fault hits the recovery
			w.awaitDelivery()
		}
		time.Sleep(time.Duration(r.Int64N(int64(time.Second))))
	}
	w.awaitSlots()

	stopWrites()
	w.awaitDelivery()
	w.checkFleet()
}

// newFleet returns once both replicas publish.
func newFleet(t *testing.T) *fleet {
	w := &fleet{t: t, f: fixture.New(t, fixture.On(harness.Fresh(t, harness.NoSync())), fixture.Bare()), began: time.Now()}
	w.settings = []string{"REPLICATION_SLOT=", "REPLICATION_PUBLICATION=", "RELAY_MODE=auto", "REPLICATION_SLOT_BUDGET=1",
		"OUTBOX_TABLES=t_*.outbox", "ROUTER_TOPIC={service}.events", "ROUTER_HEADERS=tenant={schema}", "KAFKA_TOPIC_PARTITIONS=3"}
	w.log("pool, seed %d: PostgreSQL %s, %s", *seed, w.f.DB.Text(t, "SHOW server_version"), w.f.Kafka.What)

	schemas := make([]string, initialTenants)
	for i := range schemas {
		schemas[i] = w.newName()
	}

	w.createTenants(schemas...)
	for i := range w.replicas {
		w.restart(i)
	}
	fixture.Await(t, "both replicas have pooled tables", func() bool { return w.pooledTables(0) > 0 && w.pooledTables(1) > 0 })
	return w
}

// restart replaces a replica that has exited.
func (f *fleet) restart(i int) {
	f.replicas[i] = fixture.Command(f.t, f.f.RelayEnviron(f.t, f.settings...), "run")
	f.started = append(f.started, f.replicas[i])
	f.replicas[i].Addr(f.t) // the signal handler is installed by then
}

// pooledTables returns the number of tables that a replica polls.
func (f *fleet) pooledTables(i int) (n int) {
	for _, s := range f.replicas[i].Pipelines(f.t) {
		if s.Mode == polling && s.Phase != "standby" && s.Ready {
			n++
		}
	}
	return n
}

// startWriters starts the load. stop returns when no transaction is open.
func (f *fleet) startWriters() (stop func()) {
	ctx, cancel := context.WithCancel(f.t.Context())
	var group errgroup.Group
	for number := range poolWriters {
		conn := f.f.DB.Connect(f.t)
		group.Go(func() error { return f.write(ctx, conn, number) })
	}

	stop = sync.OnceFunc(func() {
		cancel()
		if err := group.Wait(); err != nil {
			f.t.Errorf("write: %v", err)
		}
	})
	f.t.Cleanup(stop)
	return stop
}

func (f *fleet) log(format string, args ...any) {
	fmt.Fprintf(f.t.Output(), "%7.1fs  %s\n", time.Since(f.began).Seconds(), strings.TrimSpace(fmt.Sprintf(format, args...)))
}
