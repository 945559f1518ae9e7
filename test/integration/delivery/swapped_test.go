package delivery

import (
	"regexp"
	"testing"

	"walrelay/test/harness/oracle"
	"walrelay/test/integration/fixture"
)

// After a table leaves the publication, keepalives continue but its rows are silently omitted.
func TestTableDroppedFromThePublication(t *testing.T) {
	t.Parallel()
	f := fixture.New(t)
	publication := `"` + f.DB.Name + `"`
	swapped(t, f, "ALTER PUBLICATION "+publication+" DROP TABLE outbox", "does not publish table public.outbox",
		`ALTER PUBLICATION "[a-z0-9_]+" ADD TABLE "public"."outbox"`)
}

// A publication follows the table's OID, so it omits a replacement table of the same name.
func TestTableSwappedByRename(t *testing.T) {
	t.Parallel()
	f := fixture.New(t)
	swapped(t, f, "ALTER TABLE outbox RENAME TO outbox_old; CREATE TABLE outbox (LIKE outbox_old INCLUDING ALL)",
		"was dropped or replaced", `ALTER PUBLICATION "[a-z0-9_]+" SET TABLE "public"."outbox"`)
}

// swapped removes the table from the stream under a running relay. The relay must exit with a fix
// that works, and then publish the missed rows.
func swapped(t *testing.T, f *fixture.Fixture, swap, reason, fix string) {
	t.Helper()
	w := f.Writer(t)
	r := f.Relay(t).Ready(t)
	fixture.Commit(t, w, order("a"), order("b"))
	f.Settled(t)

	f.DB.Exec(t, swap)
	mode := refusal(t, r.Wait(t), reason)
	// Wait for the walsender to exit: it may not yet have read the relay's last status update.
	f.DB.Eventually(fixture.Within(t, fixture.Limit), t, "f", "SELECT active FROM pg_replication_slots WHERE slot_name = '"+f.Slot+"'")

	at := confirmed(t, f)
	statement := regexp.MustCompile(fix).FindString(mode.Remedy)
	if statement == "" {
		t.Fatalf("the fix %q is not %q", mode.Remedy, fix)
	}

	// Until the fix is applied, no relay starts and the slot does not advance.
	missed := f.Writer(t)
	fixture.Commit(t, missed, order("missed"))
	refusal(t, f.Relay(t).Wait(t), "does not publish table public.outbox")
	if now := confirmed(t, f); now != at {
		t.Errorf("no early ack: the position moved from %s to %s while the stream did not hold every row", at, now)
	}

	f.DB.Exec(t, statement)
	f.Relay(t).Ready(t)
	fixture.Commit(t, w, order("a"), order("c"))
	all := append(w.Committed(), missed.Committed()...)
	f.Events(t, len(all))
	f.Settled(t)
	oracle.Verify(t, all, oracle.FromRecords(f.Consumer(t).Records()))
}
