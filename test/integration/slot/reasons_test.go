package slot

import (
	"strings"
	"testing"
	"time"

	"walrelay/internal/timing"
	"walrelay/relay"
	"walrelay/test/harness"
	"walrelay/test/integration/fixture"
)

// For each obstacle to streaming, the relay polls, logs the cause and fix once, and streams again
// when it is removed.
func TestFallbackCauses(t *testing.T) {
	t.Parallel()
	grant := func(t *testing.T, f *fixture.Fixture, with string) string {
		role := f.Slot + "_role"
		f.DB.Exec(t, "CREATE ROLE "+role+" LOGIN "+with+"; GRANT SELECT, UPDATE ON outbox TO "+role+"; GRANT SELECT, INSERT, UPDATE ON walrelay_state TO "+role)
		t.Cleanup(func() { f.DB.DropRole(t, role) })
		return role
	}

	for _, c := range []struct {
		name, cause string
		words       []string
		server      []harness.Option
		fresh       bool
		inject      func(*testing.T, *fixture.Fixture) (role string)
		fix         func(*testing.T, *fixture.Fixture)
	}{
		{
			name: "wal_level", cause: "wal_level", words: []string{"wal_level is minimal", "ALTER SYSTEM SET wal_level = logical"},
			server: []harness.Option{harness.NoSync(), harness.Setting("wal_level", "minimal"), harness.Setting("max_wal_senders", "0")}, fresh: true,
		},
		{
			name: "no replication", cause: "no_replication", words: []string{"REPLICATION", "ALTER ROLE"},
			inject: func(t *testing.T, f *fixture.Fixture) string { return grant(t, f, "") },
			fix:    func(t *testing.T, f *fixture.Fixture) { f.DB.Exec(t, "ALTER ROLE "+f.Slot+"_role REPLICATION") },
		},
		{
			name: "no free slot", cause: "no_slot", words: []string{"every replication slot of the server is in use", "max_replication_slots"},
			server: []harness.Option{harness.NoSync(), harness.Setting("max_replication_slots", "1")}, fresh: true,
			inject: func(t *testing.T, f *fixture.Fixture) string {
				f.DB.Exec(t, "SELECT pg_create_physical_replication_slot('other')")
				return ""
			},
			fix: func(t *testing.T, f *fixture.Fixture) { f.DB.Exec(t, "SELECT pg_drop_replication_slot('other')") },
		},
		{
			name: "no publication", cause: "publication", words: []string{"does not exist and cannot be created", "CREATE PUBLICATION"},
			inject: func(t *testing.T, f *fixture.Fixture) string {
				f.DB.Exec(t, `DROP PUBLICATION "`+f.Slot+`"`)
				return grant(t, f, "REPLICATION")
			},
			fix: func(t *testing.T, f *fixture.Fixture) {
				f.DB.Exec(t, `CREATE PUBLICATION "`+f.Slot+`" FOR TABLE outbox WITH (publish = 'insert')`)
			},
		},
		{
			name: "column list", cause: "publication", words: []string{"omits columns", "payload"},
			inject: func(t *testing.T, f *fixture.Fixture) string {
				f.DB.Exec(t, `ALTER PUBLICATION "`+f.Slot+`" SET TABLE outbox (id, event_id)`)
				return ""
			},
			fix: func(t *testing.T, f *fixture.Fixture) {
				f.DB.Exec(t, `ALTER PUBLICATION "`+f.Slot+`" SET TABLE outbox`)
			},
		},
	} {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			var server *harness.Server
			if c.fresh {
				server = harness.Fresh(t, c.server...)
			} else {
				server = harness.Postgres(t)
			}

			f := auto(t, fixture.On(server))
			role := ""
			if c.inject != nil {
				role = c.inject(t, f)
			}

			r := f.Relay(t, func(o *relay.Options) {
				if role != "" {
					o.Database = harness.SecureURL(o.Database, role)
				}
			}).Ready(t)
			awaitMode(t, r, "polling")

			w := f.Writer(t)
			fixture.Commit(t, w, fixture.Order("a"))
			f.Settled(t)

			// Under load, the initial poll can precede the first attempt to stream.
			fixture.Await(t, "the relay reports why it polls", func() bool { return strings.Contains(r.Status().Because, c.words[0]) })
			r.Await(t, "cause="+c.cause)
			fixture.Await(t, "the fallback metric is set", func() bool { return r.Metric(t, "walrelay_fallback") == 1 })
			fixture.Contains(t, r.Log(), c.words...)

			timing.Sleep(t.Context(), 2500*time.Millisecond) // two retries, which must not log again
			if n := strings.Count(r.Log(), "polling instead of following the WAL"); n != 1 {
				t.Errorf("it was logged %d times", n)
			}
			if c.fix != nil {
				c.fix(t, f)
				awaitMode(t, r, "wal")
				fixture.Commit(t, w, fixture.Order("b"))
				f.Settled(t)
			}
			if n := strings.Count(r.Log(), "level=WARN"); n > 2 {
				t.Errorf("%d warnings", n)
			}

			r.Stop(t)
			if v := f.Verify(t, w.Committed()); v.Duplicates > 0 {
				t.Errorf("%d events were published twice", v.Duplicates)
			}
		})
	}
}

// A schema reset replaces the table under a running relay. The advice names only the steps that remain, and none is a restart.
func TestTableReplacedWhileStreaming(t *testing.T) {
	t.Parallel()
	for name, published := range map[string]bool{"in the publication": true, "not in the publication": false} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			f := auto(t)
			r := f.Relay(t, func(o *relay.Options) { o.Database = f.DB.URL() }).Ready(t) // the relay's grants stay with the old table
			r.Await(t, "msg=streaming")

			replace := "ALTER TABLE outbox RENAME TO outbox_old; CREATE TABLE outbox (LIKE outbox_old INCLUDING ALL); DROP TABLE outbox_old; "
			publish := `ALTER PUBLICATION "` + f.Slot + `" SET TABLE outbox`
			if published {
				replace += publish
			}

			f.DB.Exec(t, replace)
			r.Await(t, "polling instead of following the WAL")
			log := r.Log()
			if strings.Contains(log, "ALTER PUBLICATION") == published || strings.Contains(log, "and start walrelay again") || strings.Contains(log, "<nil>") {
				t.Errorf("the advice is wrong:\n%s", log)
			}
			if !published {
				f.DB.Exec(t, publish)
			}
			fixture.Await(t, "the relay streams again", func() bool { return strings.Count(r.Log(), "msg=streaming") > 1 })

			w := f.Writer(t)
			fixture.Commit(t, w, fixture.Order("a"))
			f.Settled(t)
			r.Stop(t)
			f.Verify(t, w.Committed())
		})
	}
}
