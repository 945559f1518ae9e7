package platforms

import (
	"strings"
	"testing"

	"walrelay/test/harness"
	"walrelay/test/integration/fixture"
)

// Some providers make a database read-only when its disk is full, which the slot may have caused.
func TestReadOnlyDatabaseShowsTheRetainedWAL(t *testing.T) {
	t.Parallel()
	const written = 3 << 20
	f := fixture.New(t)
	f.UseRelayRole(t)
	f.Relay(t).Ready(t).Stop(t)
	f.DB.Exec(t, "SELECT pg_logical_emit_message(true, 'other', repeat('x', 3 << 20))")
	admin := &harness.Database{Server: f.DB.Server, Name: "postgres"}
	admin.Exec(t, "ALTER DATABASE "+f.DB.Name+" SET default_transaction_read_only = on")
	defer admin.Exec(t, "ALTER DATABASE "+f.DB.Name+" RESET default_transaction_read_only")

	b := f.Binary(t)
	fixture.Await(t, "the status has the retained WAL", func() bool {
		s := b.Status(t)
		return s.Slot != nil && s.RetainedBytes >= written && strings.Contains(s.Reason, "does not accept writes")
	})
	fixture.Contains(t, b.Metrics(t), "\nwalrelay_slot_retained_bytes ", "\nwalrelay_slot_over_limit 0")
	b.Stop(t)
}
