package slot

import (
	"context"
	"fmt"
	"regexp"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"walrelay/internal/timing"
	"walrelay/test/harness"
	"walrelay/test/harness/oracle"
	"walrelay/test/integration/fixture"
	"walrelay/test/staterow"
)

// awaitingKafka is logged if a session ends with records in flight.
var awaitingKafka = regexp.MustCompile(`msg="waiting for kafka before the stream starts again" outstanding=(\d+)`)

// Repeatedly dropping the slot under load loses no event, and repeats none that Kafka had acknowledged.
func TestSlotDroppedUnderLoad(t *testing.T) {
	t.Parallel()
	for _, after := range []string{"mark", "delete"} {
		t.Run(after, func(t *testing.T) {
			t.Parallel()
			f := auto(t, fixture.Set("RELAY_AFTER_PUBLISH", after))
			r := f.Relay(t).Ready(t)
			awaitMode(t, r, "wal")

			load := f.StartLoad(t, oracle.Load{Rows: 3})
			const drops = 3
			for n := range drops {
				f.Events(t, 300*(n+1))
				dropSlot(t, f)
				fixture.Await(t, "the relay has noticed", func() bool { return strings.Count(r.Log(), "polling instead of following the WAL") == n+1 })
				awaitMode(t, r, "wal")
			}
			f.Events(t, 300*(drops+1))

			committed := load.Stop()
			f.Settled(t)
			r.Stop(t)
			v := f.Verify(t, committed)
			t.Logf("written %d, lost %d, duplicates %d, slot dropped %d times", len(committed), len(v.Lost), v.Duplicates, drops)

			// Across mode switches, the relay remembers the rows that it has published but not yet marked.
			// It abandons those in flight if it cannot retake the advisory lock at once, which the exiting walsender may still hold.
			inFlight := 0
			for _, m := range awaitingKafka.FindAllStringSubmatch(r.Log(), -1) {
				n, _ := strconv.Atoi(m[1])
				inFlight += n
			}
			if v.Duplicates > inFlight {
				t.Errorf("%d events were published twice, but only %d were in flight", v.Duplicates, inFlight)
			}
			fixture.Contains(t, r.Log(), "is gone", "handover complete")
		})
	}
}

// The relay switches to streaming while long transactions with savepoints commit or roll back. Each
// committed row is published once.
func TestLongTransactions(t *testing.T) {
	t.Parallel()
	f := auto(t)
	f.Setenv("RELAY_MODE", "polling")
	p := f.Relay(t).Ready(t)
	load := f.StartLoad(t, oracle.Load{Rows: 2})
	f.Events(t, 100)
	p.Stop(t)
	if got := state(t, f); got != "polling" {
		t.Fatalf("the stored phase is %s", got)
	}

	// These begin before the slot is created and end at different stages of the switch.
	longTx := beginLongTx(t, f, 4)
	f.Setenv("RELAY_MODE", "auto")
	r := f.Relay(t).Ready(t)
	awaitMode(t, r, "polling")

	var committed []oracle.Committed
	for i, l := range longTx {
		time.Sleep(300 * time.Millisecond)
		if i%2 == 0 {
			committed = append(committed, l.commit(t)...)
		} else {
			l.rollBack(t)
		}
	}
	awaitMode(t, r, "wal")
	f.Events(t, 600)

	committed = append(committed, load.Stop()...)
	f.Settled(t)
	r.Stop(t)
	if v := f.Verify(t, committed); v.Duplicates > 0 {
		t.Errorf("%d events were published twice", v.Duplicates)
	}
}

// longTx is an open transaction that has inserted rows, one of them in a subtransaction.
type longTx struct {
	tx   pgx.Tx
	rows []oracle.Committed
}

func beginLongTx(t *testing.T, f *fixture.Fixture, n int) (all []*longTx) {
	t.Helper()
	for i := range n {
		tx, err := f.DB.Connect(t).Begin(t.Context())
		if err != nil {
			t.Fatal(err)
		}

		l := &longTx{tx: tx}
		l.insert(t, fmt.Sprintf("long%d", i))
		if _, err := tx.Exec(t.Context(), "SAVEPOINT s"); err != nil {
			t.Fatal(err)
		}

		l.insert(t, fmt.Sprintf("long%d", i))
		if _, err := tx.Exec(t.Context(), "RELEASE s"); err != nil {
			t.Fatal(err)
		}
		all = append(all, l)
	}
	return all
}

func (l *longTx) insert(t *testing.T, key string) {
	t.Helper()
	row := oracle.Committed{Key: key}
	err := l.tx.QueryRow(t.Context(),
		`INSERT INTO outbox (aggregate_type, aggregate_id, event_type, payload) VALUES ('Order', $1, 'OrderPlaced', '{}') RETURNING id, event_id`, key).
		Scan(&row.RowID, &row.EventID)
	if err != nil {
		t.Fatal(err)
	}
	l.rows = append(l.rows, row)
}

func (l *longTx) commit(t *testing.T) []oracle.Committed {
	t.Helper()
	if err := l.tx.Commit(t.Context()); err != nil {
		t.Fatal(err)
	}
	return l.rows
}

func (l *longTx) rollBack(t *testing.T) {
	t.Helper()
	if err := l.tx.Rollback(t.Context()); err != nil {
		t.Fatal(err)
	}
}

// A transaction that blocks slot creation is logged instead of later ones, although the minimal role
// cannot see their start times. Polling continues meanwhile.
func TestBlockingTransactionIsLogged(t *testing.T) {
	t.Parallel()
	// Use a private server: the open transaction would block slot creation in other tests.
	f := auto(t, fixture.On(harness.Fresh(t, harness.NoSync())))
	f.UseRelayRole(t)
	later := []*pgx.Conn{f.DB.Connect(t)}
	open := beginLongTx(t, f, 1)[0]
	pid := open.tx.Conn().PgConn().PID()

	later = append(later, f.DB.Connect(t))
	for _, conn := range later {
		beginWrite(t, conn)
	}

	r := f.Relay(t).Ready(t)
	awaitMode(t, r, "polling")
	w := f.Writer(t)
	fixture.Commit(t, w, fixture.Order("a"))
	f.Settled(t)
	r.Await(t, fmt.Sprintf("pid %d of ", pid))
	fixture.Contains(t, r.Log(), fmt.Sprintf("pg_terminate_backend(%d)", pid))

	for _, conn := range later {
		conn.Close(t.Context())
	}
	if got := state(t, f); got != "polling" {
		t.Errorf("the stored phase is %s", got)
	}
	if n := f.DB.Text(t, "SELECT count(*) FROM pg_replication_slots WHERE slot_name = '"+f.Slot+"'"); n != "0" {
		t.Errorf("%s slots are left behind", n)
	}

	rows := open.commit(t)
	awaitMode(t, r, "wal")
	fixture.Commit(t, w, fixture.Order("b"))
	f.Settled(t)
	r.Stop(t)
	if v := f.Verify(t, append(rows, w.Committed()...)); v.Duplicates > 0 {
		t.Errorf("%d events were published twice", v.Duplicates)
	}
}

// Relays in different modes exclude each other and take over without duplicates.
func TestRelaysOfDifferentModes(t *testing.T) {
	t.Parallel()
	f := auto(t)
	load := f.StartLoad(t, oracle.Load{Rows: 2})
	modes := []string{"auto", "polling", "auto", "wal", "polling", "wal"}
	var leader *fixture.Relay
	seen := 0
	for _, mode := range modes {
		f.Setenv("RELAY_MODE", mode)
		next := f.Relay(t)
		if leader != nil {
			next.Await(t, "standby: another relay holds the lock")
			next.Ready(t)
			leader.Stop(t)
		}

		leader = next
		want := mode
		if mode == "auto" {
			want = "wal"
		}
		awaitMode(t, leader, want)
		seen += 200
		f.Events(t, seen)
	}

	committed := load.Stop()
	f.Settled(t)
	leader.Stop(t)
	if v := f.Verify(t, committed); v.Duplicates > 0 {
		t.Errorf("%d events were duplicated by the mode switches", v.Duplicates)
	}
}

// The relay is killed at various points of a mode switch.
func TestKilledDuringModeSwitch(t *testing.T) {
	t.Parallel()
	f := auto(t)
	load := f.StartLoad(t, oracle.Load{Rows: 2})

	for n := range 8 {
		f.Setenv("RELAY_MODE", []string{"polling", "auto"}[n%2])
		b := f.Binary(t)
		if n%2 == 0 {
			b.Ready(t)
			f.Events(t, 50*n+20)
		} else {
			time.Sleep(time.Duration(150+n*120) * time.Millisecond) // during or just after the switch
		}
		b.Kill(t)
	}

	f.Setenv("RELAY_MODE", "auto")
	r := f.Relay(t).Ready(t)
	awaitMode(t, r, "wal")
	committed := load.Stop()
	f.Settled(t)
	r.Stop(t)
	v := f.Verify(t, committed)
	t.Logf("written %d, lost %d, duplicates %d", len(committed), len(v.Lost), v.Duplicates)
}

// In the copying phase, the slot exists and the relay publishes the last pending rows from the table.
// After a crash there, the next relay repeats the phase with a new snapshot, and skips those rows
// when the slot delivers them too.
func TestDiedWhileCopying(t *testing.T) {
	t.Parallel()
	f := auto(t)
	w := f.Writer(t)
	fixture.Commit(t, w, fixture.Order("a"))
	f.DB.Exec(t, "SELECT pg_create_logical_replication_slot('"+f.Slot+"', 'pgoutput')")
	fixture.Commit(t, w, fixture.Order("a"), fixture.Order("b")) // in both the table and the slot
	copying(t, f)
	r := f.Relay(t).Ready(t)
	awaitMode(t, r, "wal")

	fixture.Commit(t, w, fixture.Order("b"))
	f.Settled(t)
	r.Stop(t)
	if v := f.Verify(t, w.Committed()); v.Duplicates > 0 {
		t.Errorf("%d events were published twice", v.Duplicates)
	}
	if got := state(t, f); got != "streaming" {
		t.Errorf("the stored phase is %s", got)
	}
}

// The relay stores the snapshot with which it read the table before streaming, so that a later relay
// also skips those rows when the slot delivers them.
func TestTheSnapshotIsStored(t *testing.T) {
	t.Parallel()
	f := auto(t, fixture.Set("REPLICATION_STATUS_INTERVAL", "10s"))
	w := f.Writer(t)
	f.DB.Exec(t, "SELECT pg_create_logical_replication_slot('"+f.Slot+"', 'pgoutput')")
	fixture.Commit(t, w, fixture.Order("a"), fixture.Order("b"))
	copying(t, f)
	b := f.Binary(t).Ready(t)
	fixture.Await(t, "it streams", func() bool { return b.Status(t).Phase == "streaming" })

	b.Kill(t)
	// The killed relay may have confirmed the rows already, and then no duplicate would reveal a missing snapshot.
	f.DB.Eventually(fixture.Within(t, fixture.Limit), t, "t", "SELECT snapshot IS NOT NULL FROM walrelay_state WHERE shard = "+staterow.Phase)

	r := f.Relay(t).Ready(t)
	awaitMode(t, r, "wal")
	fixture.Commit(t, w, fixture.Order("a"))
	f.Settled(t)
	r.Stop(t)
	if v := f.Verify(t, w.Committed()); v.Duplicates > 0 {
		t.Errorf("%d events were published twice", v.Duplicates)
	}
}

// copying writes the walrelay_state row of a relay that crashed after creating its slot, while it was
// publishing the last pending rows from the table.
func copying(t *testing.T, f *fixture.Fixture) {
	t.Helper()
	f.DB.Exec(t, "INSERT INTO walrelay_state (outbox, shard, table_oid, system_id, phase) "+
		"SELECT 'outbox', 0, 'outbox'::regclass, system_identifier, 'copying' FROM pg_control_system()")
}

// A transaction can commit before the slot's start LSN yet stay invisible while it waits for a
// synchronous standby. Neither the stream nor a snapshot has it, so polling must continue until it
// is visible.
func TestWaitsForASynchronousStandby(t *testing.T) {
	t.Parallel()
	s := harness.Fresh(t, harness.NoSync(), harness.Setting("synchronous_commit", "local"), harness.Setting("synchronous_standby_names", "absent"))
	f := auto(t, fixture.On(s), fixture.Set("RELAY_SWEEP_INTERVAL", "0s"))
	waits := func(what, where string) {
		t.Helper()
		f.DB.Eventually(fixture.Within(t, fixture.Limit), t, "t", "SELECT EXISTS (SELECT FROM pg_stat_activity WHERE "+where+") AS \""+what+"\"")
	}

	// Slot creation has several stages, each of which waits for the transactions then running.
	first := beginLongTx(t, f, 1)[0]
	r := f.Relay(t).Ready(t)
	awaitMode(t, r, "polling")

	waits("the slot waits for the first", "backend_type = 'walsender' AND wait_event_type = 'Lock'")
	second := beginLongTx(t, f, 1)[0]
	committed := first.commit(t)
	waits("the slot waits for the second", fmt.Sprintf("backend_type = 'walsender' AND %d = ANY (pg_blocking_pids(pid))", second.tx.Conn().PgConn().PID()))
	hidden := beginLongTx(t, f, 1)[0]
	if _, err := hidden.tx.Exec(t.Context(), "SET LOCAL synchronous_commit = on"); err != nil {
		t.Fatal(err)
	}

	visible := make(chan error, 1)
	go func() { visible <- hidden.tx.Commit(context.WithoutCancel(t.Context())) }()
	waits("its commit waits", "wait_event = 'SyncRep'")
	committed = append(committed, second.commit(t)...)
	r.Await(t, "slot created")

	w := f.Writer(t)
	fixture.Commit(t, w, fixture.Order("a"))
	f.Settled(t)

	timing.Sleep(t.Context(), time.Second)
	if got := state(t, f); got != "polling" {
		t.Errorf("the stored phase is %s while a transaction is invisible", got)
	}

	f.DB.Exec(t, "SELECT pg_cancel_backend(pid) FROM pg_stat_activity WHERE wait_event = 'SyncRep'")
	if err := <-visible; err != nil {
		t.Fatal(err)
	}

	committed = append(committed, hidden.rows...)
	awaitMode(t, r, "wal")
	f.Settled(t)
	r.Stop(t)
	if v := f.Verify(t, append(committed, w.Committed()...)); v.Duplicates > 0 {
		t.Errorf("%d events were published twice", v.Duplicates)
	}
}
