package delivery

import (
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	"walrelay/internal/localdev"
	"walrelay/test/harness"
	"walrelay/test/harness/oracle"
	"walrelay/test/integration/fixture"
)

// The server is restored from a backup under a running relay. System id and timeline are unchanged,
// but LSNs are reused. The relay reconnects after the new WAL has passed its old position.
func TestRestoreReusesLSNs(t *testing.T) {
	t.Parallel()
	server := harness.Fresh(t, harness.NoSync())
	f := fixture.New(t, fixture.On(server))
	proxy := harness.NewProxy(t)
	r := f.Relay(t, through(proxy, f)).Ready(t)
	ctx := fixture.Within(t, 2*fixture.Limit)
	all := oracle.Load{Until: 100}.Run(ctx, t, f.DB, f.Table)
	confirmedAll(t, f)

	restore := backup(t, f)
	all = append(all, oracle.Load{Until: 300}.Run(ctx, t, f.DB, f.Table)...)
	confirmedAll(t, f)
	ahead := confirmed(t, f)

	proxy.Refuse()
	proxy.Cut()
	restore()
	if got := confirmed(t, f); got >= ahead {
		t.Fatalf("the restored slot is at %s, not before %s", got, ahead)
	}

	all = append(all, oracle.Load{Until: 1200}.Run(ctx, t, f.DB, f.Table)...)
	if now := position(t, f.DB.Text(t, "SELECT pg_current_wal_lsn()")); now <= ahead {
		t.Fatalf("the restored WAL ends at %s, want after %s", now, ahead)
	}
	proxy.Resume()
	confirmedAll(t, f)
	f.Verify(t, all)
	r.Stop(t)
}

// After a restore, new events are published even though their LSNs precede the relay's old
// position.
func TestRestoredAndQuiet(t *testing.T) {
	t.Parallel()
	server := harness.Fresh(t, harness.NoSync())
	f := fixture.New(t, fixture.On(server))
	r := f.Relay(t).Ready(t)
	ctx := fixture.Within(t, 2*fixture.Limit)
	w := f.Writer(t)
	fixture.Commit(t, w, order("a"))
	confirmedAll(t, f)

	restore := backup(t, f)
	all := append(w.Committed(), oracle.Load{Until: 1000}.Run(ctx, t, f.DB, f.Table)...)
	confirmedAll(t, f)

	ahead := confirmed(t, f)
	restore()
	after := f.Writer(t)
	fixture.Commit(t, after, order("b"))
	confirmedAll(t, f)
	if now := position(t, f.DB.Text(t, "SELECT pg_current_wal_lsn()")); now >= ahead {
		t.Fatalf("the restored WAL ends at %s, want before %s", now, ahead)
	}
	f.Verify(t, append(all, after.Committed()...))
	r.Stop(t)
}

// A restore loses a published but unmarked row, and another event reuses its id. The deferred
// update must not mark the new row.
func TestRestoreReusesRowID(t *testing.T) {
	t.Parallel()
	server := harness.Fresh(t, harness.NoSync())
	f := fixture.New(t, fixture.On(server))
	kafka := harness.NewProxy(t)
	r := f.Relay(t, f.KafkaThrough(kafka)).Ready(t)
	w := f.Writer(t)
	fixture.Commit(t, w, order("a"))
	confirmedAll(t, f)
	restore := backup(t, f)

	unmarkable(t, f)
	lost := f.Writer(t)
	fixture.Commit(t, lost, order("lost"))
	f.Events(t, 2)
	fixture.Await(t, "an update is deferred", func() bool { return r.Status().Unsettled == 1 })

	kafka.Pause()
	restore() // the row is gone
	reused := f.Writer(t)
	fixture.Commit(t, reused, order("reborn"))
	was := lost.Committed()[0]
	is := reused.Committed()[0]
	if was.RowID != is.RowID || was.EventID == is.EventID {
		t.Fatalf("row id %d was not reused: got %d", was.RowID, is.RowID)
	}

	written := f.DB.Text(t, "SELECT pg_current_wal_lsn()")
	f.DB.Eventually(fixture.Within(t, fixture.Limit), t, "t", "SELECT bool_or(sent_lsn >= '"+written+"') FROM pg_stat_replication")
	awaitFeedback(t, f)
	if r.Status().InFlight == 0 {
		t.Error("the new row is not in flight")
	}
	if marked := f.DB.Text(t, "SELECT published_at IS NOT NULL FROM outbox WHERE aggregate_id = 'reborn'"); marked == "t" {
		t.Error("delivered: the new row was marked before it was published")
	}

	kafka.Resume()
	confirmedAll(t, f)
	f.Verify(t, append(append(w.Committed(), was), is))
	r.Stop(t)
}

// backup takes a cold copy of the data directory and returns a function that restores it.
func backup(t *testing.T, f *fixture.Fixture) (restore func()) {
	t.Helper()
	ctx := fixture.Within(t, 3*fixture.Limit)
	data := f.DB.Text(t, "SHOW data_directory")
	saved := filepath.Join(filepath.Dir(data), "image")
	server := f.DB.Server.Control()

	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}

	cp := func(from, to string) error { return exec.Command("cp", "-a", from, to).Run() }
	must(server.Stop(ctx, localdev.Fast))
	must(cp(data, saved))
	must(server.Start(ctx))

	return func() {
		t.Helper()
		must(server.Stop(ctx, localdev.Immediate))
		must(os.RemoveAll(data))
		must(cp(saved, data))
		must(server.Start(ctx))
	}
}
