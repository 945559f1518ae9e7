package delivery

import (
	"errors"
	"testing"

	"walrelay/postgres"
	"walrelay/test/harness"
	"walrelay/test/integration/fixture"
)

// With synchronous_standby_names = '*' the relay would be a synchronous standby and deadlock: its
// commits would wait for its own confirmation.
func TestRefusesToBeTheSynchronousStandby(t *testing.T) {
	t.Parallel()
	server := harness.Fresh(t, harness.NoSync(), harness.Setting("synchronous_commit", "local"))
	f := fixture.New(t, fixture.On(server))
	w := f.Writer(t)
	f.Relay(t).Ready(t).Stop(t)

	f.DB.Exec(t, "ALTER SYSTEM SET synchronous_standby_names = '*'")
	f.DB.Exec(t, "SELECT pg_reload_conf()")
	ctx := fixture.Within(t, fixture.Limit)
	f.DB.Eventually(ctx, t, "*", "SHOW synchronous_standby_names")

	err := f.Relay(t).Wait(t)
	var mode *postgres.ModeError
	if !errors.As(err, &mode) || mode.Remedy == "" {
		t.Fatalf("the relay exited with %v, want a ModeError that says what to do", err)
	}
	fixture.Contains(t, err.Error(), "synchronous_standby_names", "leaving out walrelay")

	// Apply the suggested fix.
	f.DB.Exec(t, "ALTER SYSTEM SET synchronous_standby_names = 'standby1'")
	f.DB.Exec(t, "SELECT pg_reload_conf()")
	f.DB.Eventually(ctx, t, "standby1", "SHOW synchronous_standby_names")
	f.Relay(t).Ready(t)
	fixture.Commit(t, w, order("a"))
	f.Settled(t)
	f.Verify(t, w.Committed())
}
