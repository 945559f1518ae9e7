package delivery

import (
	"testing"

	"walrelay/test/harness/oracle"
)

// The relay is killed while published rows are locked. Its successor, in either mode, must not
// publish them again.
func TestUnsettledRowsAreNotReadAgain(t *testing.T) {
	t.Parallel()
	for _, modes := range [][2]string{{"polling", "polling"}, {"wal", "wal"}, {"wal", "polling"}, {"auto", "polling"}} {
		t.Run(modes[0]+" then "+modes[1], func(t *testing.T) {
			t.Parallel()
			f := newFixture(t, modes[0])
			first := f.Binary(t).Ready(t)
			committed := oracle.Load{Until: 20}.Run(t.Context(), t, f.DB, f.Table)
			f.Events(t, 20)
			f.Settled(t)

			// This SQLSTATE makes every row appear locked.
			f.DB.Exec(t, "CREATE FUNCTION refuse() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN RAISE lock_not_available; END $$")
			f.DB.Exec(t, "CREATE TRIGGER refuse BEFORE UPDATE ON outbox FOR EACH ROW EXECUTE FUNCTION refuse()")
			committed = append(committed, oracle.Load{Until: 20}.Run(t.Context(), t, f.DB, f.Table)...)
			f.Events(t, 40)
			first.Kill(t)

			f.Setenv("RELAY_MODE", modes[1])
			second := f.Relay(t).Ready(t)
			committed = append(committed, oracle.Load{Until: 20}.Run(t.Context(), t, f.DB, f.Table)...)
			f.Events(t, 60)
			f.DB.Exec(t, "DROP TRIGGER refuse ON outbox")
			f.Settled(t)
			second.Stop(t)
			verify(t, f, committed)
		})
	}
}

// A standby does not fence the leader's producer.
func TestStandbyFencesNobody(t *testing.T) {
	t.Parallel()
	for _, mode := range []string{"wal", "polling"} {
		t.Run(mode, func(t *testing.T) {
			t.Parallel()
			f := newFixture(t, mode)
			leader := f.Relay(t).Ready(t)
			load := f.StartLoad(t, oracle.Load{})
			f.More(t, 100)
			standby := f.Relay(t)
			standby.Await(t, "standby: another relay holds the lock")

			f.More(t, 500)
			if n := leader.Reconnects(t); n > 0 {
				t.Errorf("%d sessions of the leader have ended", n)
			}

			standby.Stop(t)
			committed := load.Stop()
			f.Settled(t)
			leader.Stop(t)
			verify(t, f, committed)
		})
	}
}
