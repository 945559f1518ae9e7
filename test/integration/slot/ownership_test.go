package slot

import (
	"errors"
	"fmt"
	"log/slog"
	"strconv"
	"strings"
	"testing"

	"github.com/jackc/pglogrepl"

	"walrelay/outbox"
	"walrelay/postgres/slot"
	"walrelay/test/harness"
	"walrelay/test/integration/fixture"
)

func TestSlotNamesOfTwoDatabases(t *testing.T) {
	t.Parallel()
	server := harness.Fresh(t, harness.NoSync())
	first := auto(t, fixture.On(server))
	second := auto(t, fixture.On(server))
	first.Setenv("REPLICATION_SLOT", "walrelay")
	second.Setenv("REPLICATION_SLOT", "walrelay")
	a := streaming(t, first)
	b := streaming(t, second)
	want := second.DB.Text(t, "SELECT 'walrelay_db' || oid FROM pg_database WHERE datname = current_database()")
	if x, y := a.Status().Slot.Slot, b.Status().Slot.Slot; x != "walrelay" || y != want {
		t.Errorf("the slots are %s and %s, want walrelay and %s", x, y, want)
	}
	if strings.Contains(a.Log(), "--notify") {
		t.Error("a first start in auto advises the NOTIFY trigger")
	}
	stop(t, first, a)
	stop(t, second, b)

	// The second database keeps its slot although the default name is free again.
	first.DB.Exec(t, "SELECT pg_drop_replication_slot('walrelay')")
	second.DB.Exec(t, transient(1))
	expectNoGap(t, streaming(t, second))
	expect(t, second, "1")
}

func TestSlotOfAnotherOwnerIsNotChanged(t *testing.T) {
	t.Parallel()
	f := auto(t)
	other := auto(t)
	stop(t, f, streaming(t, f))
	f.DB.Exec(t, "CREATE TABLE billing (LIKE outbox INCLUDING ALL); CREATE PUBLICATION billing FOR TABLE billing;"+transient(1))
	end, err := pglogrepl.ParseLSN(f.DB.Text(t, "SELECT pg_current_wal_lsn()"))
	if err != nil {
		t.Fatal(err)
	}

	billing := outbox.Table{Schema: "public", Name: "billing"}
	for name, c := range map[string]struct {
		awaitMode *fixture.Fixture
		owner     slot.Owner
	}{
		"another database":    {other, slot.Owner{Table: other.Table, Publication: other.Slot}},
		"another table":       {f, slot.Owner{Table: billing, Publication: f.Slot}},
		"another publication": {f, slot.Owner{Table: billing, Publication: "billing"}},
	} {
		for _, to := range []pglogrepl.LSN{0, end} {
			err := slot.Apply(t.Context(), c.awaitMode.DB.Connect(t), slog.New(slog.DiscardHandler), slot.Change{Slot: f.Slot, Owner: c.owner, AdvanceTo: to})
			if _, foreign := errors.AsType[*slot.ForeignError](err); !foreign {
				t.Errorf("%s, advance to %v: got %v, want a ForeignError", name, to, err)
			}
		}
	}

	other.Setenv("REPLICATION_SLOT", f.Slot)
	cli := fixture.Command(t, other.Environ(), "slot", "drop", "--yes")
	if code := cli.Code(t); code != 1 {
		t.Errorf("slot drop exited with %d, want 1", code)
	}
	fixture.Contains(t, cli.Log(), "belongs to database")

	other.DB.Exec(t, `DROP PUBLICATION "`+other.Slot+`"; ALTER TABLE outbox SET UNLOGGED`)
	r := other.Relay(t).Ready(t)
	awaitMode(t, r, "polling")
	r.Stop(t)

	expectNoGap(t, streaming(t, f))
	expect(t, f, "1")
}

func TestSlotLeftOverUnderPolling(t *testing.T) {
	t.Parallel()
	f := auto(t)
	stop(t, f, streaming(t, f))
	f.Setenv("RELAY_MODE", "polling")
	b := f.Binary(t).Ready(t)
	fixture.Await(t, "status shows the slot", func() bool { return b.Status(t).Slot != nil })
	fixture.Contains(t, fmt.Sprint(b.Status(t).ToDo), f.Slot, "walrelay slot drop")
	fixture.Contains(t, b.Log(), "pg_drop_replication_slot('"+f.Slot+"')")
	fixture.Contains(t, b.Metrics(t), `walrelay_slot_wal_status{status="reserved"} 1`, "walrelay_slot_retained_bytes")
}

func TestSlotNeverReleasesSynchronousCommit(t *testing.T) {
	t.Parallel()
	f := auto(t, fixture.On(harness.Fresh(t, harness.NoSync(), harness.Setting("synchronous_commit", "local"))))
	r := streaming(t, f)
	writer := f.DB.Connect(t)
	f.DB.Exec(t, "ALTER SYSTEM SET synchronous_standby_names = '*'")
	f.DB.Exec(t, "SELECT pg_reload_conf()")
	ctx := fixture.Within(t, fixture.Limit)
	f.DB.Eventually(ctx, t, "*", "SHOW synchronous_standby_names")

	f.DB.Exec(t, "CHECKPOINT") // the checkpointer publishes the setting to committing backends
	committed := make(chan error, 1)
	go func() {
		_, err := writer.Exec(ctx, "SET synchronous_commit = remote_write; CREATE TABLE payment ()")
		committed <- err
	}()
	awaitMode(t, r, "polling")
	f.DB.Eventually(ctx, t, "1", "SELECT count(pg_cancel_backend(pid)) FROM pg_stat_activity WHERE wait_event = 'SyncRep'")
	if err := <-committed; err != nil {
		t.Error(err)
	}
	expectNoGap(t, r)
}

// pg_upgrade requires that no transaction follows the slot's confirmed LSN.
func TestSlotIsFullyConfirmedAfterStop(t *testing.T) {
	t.Parallel()
	f := auto(t, fixture.On(harness.Fresh(t, harness.NoSync(), harness.Setting("autovacuum", "off"))))
	r := streaming(t, f)
	f.DB.Exec(t, strings.Repeat("BEGIN;"+insert(1)+"COMMIT;", 200))
	stop(t, f, r)

	// This query comes first: reading the outbox can prune pages, which writes WAL.
	const runningXactsBytes = 80 // the background writer may add one such record
	lag, err := strconv.Atoi(f.DB.Text(t, "SELECT pg_current_wal_insert_lsn() - confirmed_flush_lsn FROM pg_replication_slots"))
	if err != nil || lag > runningXactsBytes {
		t.Errorf("%d bytes of WAL are not confirmed (%v)", lag, err)
	}
	if n := f.DB.Text(t, "SELECT count(published_at) FROM outbox"); n != "200" {
		t.Errorf("%s rows are published, want 200", n)
	}
}

// A second outbox with a publication of its own keeps the default name of the slot, which the first one has.
func TestAdviceForATakenSlot(t *testing.T) {
	t.Parallel()
	f := fixture.New(t, fixture.On(harness.Fresh(t)), fixture.Set("REPLICATION_SLOT", "walrelay"))
	f.Relay(t).Ready(t).Stop(t)
	f.Setenv("OUTBOX_TABLE", "events")
	f.Setenv("REPLICATION_PUBLICATION", "events")
	f.Walrelay(t, 0, "migrate", "up")

	for _, command := range []string{"run", "doctor"} {
		fixture.Contains(t, f.Walrelay(t, 1, command), "REPLICATION_SLOT=walrelay_events")
	}
	f.Setenv("REPLICATION_SLOT", "walrelay_events")
	r := f.Relay(t)
	awaitMode(t, r, "wal")
	r.Stop(t)
}
