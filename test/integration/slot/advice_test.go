package slot

import (
	"fmt"
	"regexp"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5"

	"walrelay/test/harness"
	"walrelay/test/integration/fixture"
)

var terminateSQL = regexp.MustCompile(`SELECT pg_terminate_backend\(.*'`)

// The minimal role cannot see when other roles' transactions began. The advice must still concern the
// oldest one, wherever pg_stat_activity lists it, and must spare that session's next transaction.
func TestAdviceTerminatesOnlyTheOldestTransaction(t *testing.T) {
	t.Parallel()
	f := auto(t, fixture.On(harness.Fresh(t, harness.NoSync())))
	f.UseRelayRole(t)
	first := f.DB.Connect(t)
	forgotten := f.DB.Connect(t)
	last := f.DB.Connect(t)
	for _, conn := range []*pgx.Conn{forgotten, first, last} {
		beginWrite(t, conn)
	}

	advice := func(want *pgx.Conn, text string) string {
		t.Helper()
		all := terminateSQL.FindAllString(text, -1)
		if len(all) != 1 || !strings.Contains(all[0], fmt.Sprintf("pg_terminate_backend(%d)", want.PgConn().PID())) {
			t.Fatalf("want one statement, which terminates pid %d:\n%s", want.PgConn().PID(), text)
		}
		return all[0]
	}

	create := fixture.Command(t, f.Environ(), "slot", "create")
	create.Code(t)
	stale := advice(forgotten, create.Log())

	if _, err := forgotten.Exec(t.Context(), "COMMIT"); err != nil {
		t.Fatal(err)
	}

	beginWrite(t, forgotten)
	if n := f.DB.Text(t, "SELECT count(*) FROM ("+stale+") t"); n != "0" {
		t.Errorf("outdated advice terminated %s sessions", n)
	}
	if terminated := f.DB.Text(t, advice(first, findings(t, f, "transactions"))); terminated != "t" {
		t.Errorf("doctor's statement returned %q", terminated)
	}
}

// A slot with the configured name may belong to another outbox of the same database.
func TestAdviceSparesTheSlotOfAnotherOutbox(t *testing.T) {
	t.Parallel()
	f := fixture.New(t)
	r := f.Relay(t).Ready(t)
	awaitMode(t, r, "wal")
	r.Stop(t)
	f.Setenv("OUTBOX_TABLE", "invoices")
	f.Setenv("REPLICATION_PUBLICATION", "invoices")
	if migrate := fixture.Command(t, f.Environ(), "migrate", "up"); migrate.Code(t) != 0 {
		t.Fatal(migrate.Log())
	}

	f.Setenv("RELAY_MODE", "polling")
	if advice := findings(t, f, "slot"); strings.Contains(advice, "drop") {
		t.Errorf("doctor advises a polling relay to drop the slot:\n%s", advice)
	}

	f.DB.Eventually(fixture.Within(t, fixture.Limit), t, "f", "SELECT active FROM pg_replication_slots WHERE slot_name = '"+f.Slot+"'")
	f.DB.Exec(t, "SELECT pg_drop_replication_slot('"+f.Slot+"')")
	f.DB.Exec(t, "SELECT pg_create_logical_replication_slot('"+f.Slot+"', 'pgoutput', false, true)") // two-phase, so the relay cannot use it
	f.Setenv("RELAY_MODE", "wal")

	for _, advice := range []string{findings(t, f, "slot"), fmt.Sprint(f.Relay(t).Wait(t))} {
		if !strings.Contains(advice, "belongs to the relay of public.outbox") || strings.Contains(advice, "drop") {
			t.Errorf("want the slot's owner and no advice to drop it:\n%s", advice)
		}
	}
}
