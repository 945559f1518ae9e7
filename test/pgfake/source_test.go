package pgfake_test

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"net"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/caarlos0/env/v11"
	"github.com/jackc/pgx/v5"
	"github.com/prometheus/client_golang/prometheus"

	"walrelay/checkpoint"
	"walrelay/delivery"
	"walrelay/outbox"
	"walrelay/postgres/leader"
	"walrelay/postgres/slot"
	"walrelay/postgres/table"
	"walrelay/replication"
	"walrelay/replication/slotlifecycle"
	"walrelay/test/pgfake"
	"walrelay/test/pgfake/memnet"
)

// kafka acknowledges each event after late plus a small random delay.
type kafka struct {
	late     time.Duration
	mu       sync.Mutex
	seen     map[outbox.EventID]int
	resolved map[outbox.EventID]bool
	out      int
}

func (k *kafka) Publish(ev *outbox.Event, token uint64, to delivery.Acker) error {
	id := ev.ID
	k.mu.Lock()
	defer k.mu.Unlock()

	k.seen[id]++
	k.out++
	time.AfterFunc(k.late+time.Duration(1+rand.IntN(20))*time.Millisecond, func() {
		k.mu.Lock()
		k.resolved[id] = true
		k.out--
		k.mu.Unlock()
		to.Acked(token, nil)
	})
	return nil
}

func (k *kafka) Flush()                  {}
func (k *kafka) Wake() <-chan struct{}   { return nil }
func (k *kafka) Waiting() map[string]int { return nil }
func (k *kafka) Revalidate()             {}
func (k *kafka) FreeBytes() int64        { return 2 << 20 }
func (k *kafka) DiscardQueued() int      { return 0 }

func (k *kafka) acked(id outbox.EventID) bool {
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.resolved[id]
}

// The real replication.Source violates no invariant under any of the basic faults.
func TestTheRealSource(t *testing.T) {
	for _, after := range []checkpoint.AfterPublish{checkpoint.Mark, checkpoint.Delete, checkpoint.Keep} {
		for _, major := range []int{14, 15, 16, 17, 18} {
			t.Run(fmt.Sprintf("%s/%d", after, major), func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) { realSource(t, after, major) })
			})
		}
	}
}

// sourceRig runs a replication.Source against a fresh server in a synctest bubble.
type sourceRig struct {
	net     *memnet.Network
	srv     *pgfake.Server
	kafka   *kafka
	source  *replication.Source
	stop    context.CancelFunc
	group   sync.WaitGroup
	mu      sync.Mutex
	ends    []error // errors that ended the source's sessions
	stopped bool    // run has returned
	dialled
}

// startSource starts the server and the source. The caller must call end.
func startSource(t *testing.T, after checkpoint.AfterPublish, major int, change func(*sourceRig, *replication.Options)) *sourceRig {
	t.Helper()
	l := &sourceRig{net: memnet.New(), kafka: &kafka{seen: make(map[outbox.EventID]int), resolved: make(map[outbox.EventID]bool)}}
	modes := map[checkpoint.AfterPublish]pgfake.After{checkpoint.Mark: pgfake.Mark, checkpoint.Delete: pgfake.Delete, checkpoint.Keep: pgfake.Keep}
	l.srv = pgfake.New(pgfake.Config{Major: major, Checker: pgfake.CheckerConfig{Resolved: l.kafka.acked, After: modes[after], NeedLock: true}})
	listener, err := l.net.Listen("tcp", address)
	if err != nil {
		t.Fatal(err)
	}

	l.group.Go(func() { _ = l.srv.Serve(listener) })
	dial := l.net.From(relayHost)
	o := replication.Options{
		Registry: prometheus.NewRegistry(),
		Deps: &delivery.Deps{Publisher: l.kafka, RowLimit: 1 << 20, Log: slog.New(slog.DiscardHandler), Lease: new(leader.Lease),
			Guarantee: delivery.AtLeastOnce{}, Tables: delivery.NoTables{}, UnusedDeadLetters: delivery.NoTables{}},
	}

	var cfg outbox.Config
	if err := errors.Join(env.Parse(&o.Config), env.Parse(&cfg)); err != nil {
		t.Fatal(err)
	}

	const url = "postgres://relay@" + address + "/app?sslmode=disable"
	target, err := table.NewOutbox(url, cfg, after, func(ctx context.Context, network, addr string) (net.Conn, error) {
		return l.keep(dial(ctx, network, addr))
	})
	if err != nil {
		t.Fatal(err)
	}

	names := slot.NewNames(o.Config.Slot, o.Config.Publication)
	target.Names = names
	o.Deps.Outbox = &target
	if change != nil {
		change(l, &o)
	}

	o.Deps.Metrics = delivery.NewMetrics(o.Registry)
	o.Deps.DeadLetters = delivery.NewDeadLetters(delivery.DeadLetterOptions{Router: oneTopic{}, Registry: o.Registry, Log: o.Deps.Log})
	o.Memory = delivery.NewMemory(o.Deps)
	o.Lifecycle = slotlifecycle.New(slotlifecycle.Options{Deps: o.Deps, Leadership: o.Memory.Leadership, Latest: &o.Memory.Latest,
		ExistingRows: noRows{}, Names: names, Registry: o.Registry, Failover: o.Config.Failover})
	l.source = replication.New(o)

	stopCtx, stop := context.WithCancel(context.Background())
	l.stop = stop
	l.group.Go(func() { l.run(stopCtx) })
	time.Sleep(time.Second)
	return l
}

// noRows is the policy for an empty table.
type noRows struct{ slotlifecycle.ExistingRows }

func (noRows) Unknown(context.Context, *pgx.Conn, table.Info, bool) (publish, skip bool, err error) {
	return false, false, nil
}

const relayHost = "10.0.0.9"

// run restarts the session after each failure, once no event is in flight.
func (r *sourceRig) run(stopCtx context.Context) {
	for stopCtx.Err() == nil {
		o, err := r.source.Open(stopCtx)
		if err == nil {
			err = o.Stream(stopCtx, context.Background())
			o.Close()
		}
		if err != nil && stopCtx.Err() == nil {
			r.mu.Lock()
			r.ends = append(r.ends, err)
			r.mu.Unlock()
		}

		for busy := true; busy; {
			time.Sleep(100 * time.Millisecond)
			r.kafka.mu.Lock()
			busy = r.kafka.out > 0
			r.kafka.mu.Unlock()
		}
	}
	r.stopped = true
}

// ended returns the errors that have ended sessions so far.
func (r *sourceRig) ended() []error {
	r.mu.Lock()
	defer r.mu.Unlock()
	return slices.Clone(r.ends)
}

// end stops the source and the server, and reports any violations.
func (r *sourceRig) end(t *testing.T) {
	t.Helper()
	r.stop()
	synctest.Wait()
	time.Sleep(10 * time.Second)
	r.srv.Close()
	r.group.Wait()

	for _, v := range r.srv.Checker().Violations() {
		t.Error(v)
	}
	for _, sql := range r.srv.Unhandled() {
		t.Errorf("no handler: %s", sql)
	}
}

func realSource(t *testing.T, after checkpoint.AfterPublish, major int) {
	l := startSource(t, after, major, nil)
	srv := l.srv
	k := l.kafka
	work(srv, l.net)
	time.Sleep(time.Minute)
	l.end(t)

	events := 0
	repeats := 0
	lost := 0
	for _, txn := range srv.Txns() {
		for _, row := range txn.Rows() {
			events++
			repeats += max(k.seen[row.EventID]-1, 0)
			if k.seen[row.EventID] > 0 {
				continue
			}
			if lost++; lost <= 3 {
				t.Errorf("lost: event %s of transaction %d", row.EventID, txn.XID)
			}
		}
	}

	if left := srv.Unmarked(); left > 0 && after != checkpoint.Keep {
		t.Errorf("%d rows are not settled", left)
	}

	slot, _ := srv.Slot("walrelay")
	if insert, _ := srv.LSN(); slot.ConfirmedFlushLSN != insert {
		t.Errorf("confirmed %s of %s", slot.ConfirmedFlushLSN, insert)
	}
	if t.Failed() || testing.Verbose() {
		t.Logf("%d events, %d lost, %d duplicates, %d statuses; sessions ended: %q", events, lost, repeats, srv.Checker().Statuses(), l.ends)
	}
}

// work alternates writes and faults.
func work(srv *pgfake.Server, net *memnet.Network) {
	breaks := []func(){
		func() {},
		func() { net.Links()[0].Reset() },
		func() { srv.Crash(); srv.Start() },
		func() { srv.Terminate(func(c *pgfake.Conn) bool { return c.Replication() }) },
		func() {
			ctx, cancel := context.WithTimeout(context.Background(), 20*time.Second)
			defer cancel()
			_ = srv.Stop(ctx)
			srv.Start()
		},
		func() { srv.RunningXacts(); srv.Noise(5000) },
	}
	for range 3 {
		for _, f := range breaks {
			for i := range 20 {
				tx := srv.Begin()
				tx.Insert(row("a"), row("b"))
				srv.Commit(row("c"))
				tx.Insert(row("d"))
				tx.CommitHidden()
				time.Sleep(3 * time.Millisecond)
				if i%7 == 3 { // stay invisible long enough to expose a premature confirmation
					time.AfterFunc(5*time.Second, tx.Show)
				} else {
					tx.Show()
				}
			}

			if len(net.Links()) > 0 {
				f()
			}
			time.Sleep(5 * time.Second)
		}
	}
}

// oneTopic is a router with a single topic.
type oneTopic struct{}

func (oneTopic) Known(*outbox.Event) string  { return "t" }
func (oneTopic) Allows(string) bool          { return true }
func (oneTopic) Key(ev *outbox.Event) []byte { return ev.Key() }
