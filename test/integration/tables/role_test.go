package tables

import (
	"fmt"
	"testing"

	"walrelay/test/integration/fixture"
)

func TestRowLevelSecurityWithUnconditionalPolicies(t *testing.T) {
	inBothModes(t, func(t *testing.T, mode string) {
		o := newOutbox(t, mode, "")
		role := o.UseRelayRole(t)
		for _, table := range []string{"outbox", "outbox_dead_letter", "walrelay_state"} {
			o.exec(fmt.Sprintf("ALTER TABLE %[1]s ENABLE ROW LEVEL SECURITY; CREATE POLICY relay ON %[1]s TO %[2]s USING (true)", table, role))
		}

		o.Relay(t).Ready(t)
		o.exec(insert("a", 1), poison("a", 2))
		o.awaitDeadLetters("2")
		o.exec("UPDATE outbox_dead_letter SET topic = NULL")
		o.run("dead-letter", "retry")
		o.expect("1 2")
		o.Settled(t)
	})
}

func TestPolicyThatCanHideRowsIsRefused(t *testing.T) {
	t.Parallel()
	for _, change := range []string{"ALTER POLICY relay ON outbox USING (id > 1)", "CREATE POLICY tenant ON outbox AS RESTRICTIVE USING (id > 1)"} {
		o := newOutbox(t, "polling", "")
		o.UseRelayRole(t)
		o.exec("ALTER TABLE outbox ENABLE ROW LEVEL SECURITY; CREATE POLICY relay ON outbox USING (true)")
		r := o.Relay(t).Ready(t)
		o.exec(change)
		fixture.Contains(t, fmt.Sprint(r.Wait(t)), "BYPASSRLS")
	}
}

func TestHaltIsRecordedWithTheRelayRole(t *testing.T) {
	t.Parallel()
	o := newOutbox(t, "polling", "", "RELAY_ON_POISON=halt")
	o.exec("ALTER TABLE outbox ADD attempts int, ADD error text", poison("a", 1))
	role := o.UseRelayRole(t)
	fixture.Contains(t, fmt.Sprint(o.Relay(t).Wait(t)), "cannot be published")
	o.await("1", "SELECT count(*) FROM outbox WHERE attempts = 1 AND error LIKE '%not a topic%'")
	o.exec("REVOKE UPDATE (attempts, error) ON outbox FROM " + role)
	fixture.Contains(t, fmt.Sprint(o.Relay(t).Wait(t)), `GRANT UPDATE ("attempts", "error")`)
}
