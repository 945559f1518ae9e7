package slot

import (
	"fmt"
	"strings"
	"testing"

	"walrelay/test/harness"
	"walrelay/test/integration/fixture"
)

// withoutSweep disables the periodic reconciliation scan. The relay then finds rows that the stream
// omitted only if it detects the omission itself.
func withoutSweep(t *testing.T, after string) *fixture.Fixture {
	t.Helper()
	return auto(t, fixture.Set("RELAY_MODE", "wal"), fixture.Set("RELAY_AFTER_PUBLISH", after), fixture.Set("RELAY_SWEEP_INTERVAL", "0s"))
}

// alterPublication runs sql with {p} replaced by the name of the publication.
func alterPublication(t *testing.T, f *fixture.Fixture, sql string) {
	t.Helper()
	f.DB.Exec(t, strings.ReplaceAll(sql, "{p}", f.Slot))
}

func TestInterruptedPublicationIsAGap(t *testing.T) {
	t.Parallel()
	for name, sql := range map[string]string{
		"table removed":    "ALTER PUBLICATION {p} DROP TABLE outbox;" + insert(2) + "ALTER PUBLICATION {p} ADD TABLE outbox",
		"inserts disabled": "ALTER PUBLICATION {p} SET (publish = '');" + insert(2) + "ALTER PUBLICATION {p} SET (publish = 'insert')",
		"recreated": "ALTER PUBLICATION {p} DROP TABLE outbox;" + insert(2) +
			"DROP PUBLICATION {p}; CREATE PUBLICATION {p} FOR TABLE outbox",
	} {
		for _, c := range []struct{ when, after, want, recovery string }{
			{"stopped", "mark", "1 2 3", "table"},
			{"running", "delete", "1 2 3", "table"},
			{"running", "keep", "1 3", "incomplete"},
			{"before a stop", "keep", "1 3", "incomplete"},
		} {
			t.Run(name+"/"+c.when+"/"+c.after, func(t *testing.T) {
				t.Parallel()
				f := withoutSweep(t, c.after)
				r := streaming(t, f)
				f.DB.Exec(t, insert(1))
				expect(t, f, "1")
				if c.when == "stopped" {
					stop(t, f, r)
				}

				before := f.DB.Text(t, "SELECT pg_current_wal_insert_lsn()")
				// sql runs as one transaction, so the relay never sees the publication without the table.
				alterPublication(t, f, sql)

				switch c.when {
				case "running":
					r.Await(t, "WAL gap closed")
				case "before a stop":
					// The shutdown confirms an LSN past the event that the stream omitted.
					stop(t, f, r)
				}

				f.DB.Exec(t, insert(3))
				if c.when != "running" {
					r = streaming(t, f)
				}
				expect(t, f, c.want)
				// With delete, a restart before the stream has passed the polled rows is a
				// separate gap, with the cause "polled".
				awaitMode(t, r, "wal")
				f.Confirmed(t)
				stop(t, f, r)

				b := f.Binary(t).Ready(t)
				fixture.Await(t, "the status shows the stored gap", func() bool { return b.Status(t).Gap != nil })
				g := b.Status(t).Gap
				covered := f.DB.Text(t, fmt.Sprintf("SELECT pg_lsn '%s' BETWEEN '%s' AND '%s'", before, g.From, g.To)) == "t"
				if g.Cause != "publication" || g.Recovery != c.recovery || !covered {
					t.Errorf("gap = %+v, want cause publication, recovery %s and LSN %s", g, c.recovery, before)
				}
				if strings.Contains(b.Log(), "WAL gap") {
					t.Error("the gap was detected twice")
				}
			})
		}
	}
}

func TestInterruptedPublicationWithoutStateTable(t *testing.T) {
	t.Parallel()
	f := withoutSweep(t, "keep")
	f.DB.Exec(t, "REVOKE ALL ON walrelay_state FROM "+f.UseRelayRole(t))
	r := streaming(t, f)
	f.DB.Exec(t, insert(1))
	expect(t, f, "1")

	alterPublication(t, f, "ALTER PUBLICATION {p} DROP TABLE outbox;"+insert(2)+"ALTER PUBLICATION {p} ADD TABLE outbox")
	f.DB.Exec(t, "SELECT pg_terminate_backend(active_pid) FROM pg_replication_slots WHERE database = current_database()")
	r.Await(t, "WAL gap")
	expectGap(t, r, "publication", "incomplete")
}

func TestRedefinedPublicationIsNoGap(t *testing.T) {
	t.Parallel()
	f := withoutSweep(t, "keep")
	type change struct {
		sql   string
		warns bool
	}

	changes := []change{
		{"ALTER PUBLICATION {p} SET (publish = 'insert, update')", true},
		{"ALTER PUBLICATION {p} SET (publish = 'insert')", true},
		{"CREATE TABLE other (n int); ALTER PUBLICATION {p} ADD TABLE other", false},
		{"ALTER PUBLICATION {p} SET TABLE outbox", false},
		{"ALTER TABLE outbox ADD note text; TRUNCATE outbox", false},
		{"VACUUM (FULL, FREEZE) pg_publication, pg_publication_rel", false},
	}
	if harness.Postgres(t).Major >= 15 {
		changes = append(changes,
			change{"ALTER PUBLICATION {p} SET TABLE outbox WHERE (aggregate_type <> 'internal')", true},
			change{"ALTER PUBLICATION {p} SET TABLE outbox WHERE (aggregate_type <> 'internal')", false},
			change{"ALTER PUBLICATION {p} SET TABLES IN SCHEMA public", true})
	}

	stop(t, f, streaming(t, f))
	for _, c := range changes {
		alterPublication(t, f, c.sql)
		r := streaming(t, f)
		expectNoGap(t, r)
		if warned := strings.Contains(r.Log(), "publication was redefined"); warned != c.warns {
			t.Errorf("%s: warned = %t, want %t", c.sql, warned, c.warns)
		}
		stop(t, f, r)
	}
}

func TestBacklogSurvivesTableRename(t *testing.T) {
	t.Parallel()
	for after, sql := range map[string]string{"keep": insert(1), "mark": transient(1)} {
		t.Run(after, func(t *testing.T) {
			t.Parallel()
			f := withoutSweep(t, after)
			stop(t, f, streaming(t, f))
			f.DB.Exec(t, sql+"ALTER TABLE outbox RENAME TO events")
			f.Setenv("OUTBOX_TABLE", "events")
			r := streaming(t, f)
			f.DB.Exec(t, strings.Replace(insert(2), "outbox", "events", 1))
			expect(t, f, "1 2")
			expectNoGap(t, r)
		})
	}
}

// A service recreates its tables while the relay is stopped, and writes an event before migrate up has added the new
// table to the publication.
func TestRecreatedTableIsReported(t *testing.T) {
	t.Parallel()
	for _, c := range []struct{ after, want string }{{"mark", "1 2 3"}, {"keep", "1 3"}} {
		t.Run(c.after, func(t *testing.T) {
			t.Parallel()
			f := auto(t, fixture.Superuser(), fixture.Set("RELAY_MODE", "wal"), fixture.Set("RELAY_AFTER_PUBLISH", c.after), fixture.Set("RELAY_SWEEP_INTERVAL", "0s"))
			r := streaming(t, f)
			f.DB.Exec(t, insert(1))
			expect(t, f, "1")
			f.Confirmed(t)

			stop(t, f, r)
			f.DB.Exec(t, "CREATE TABLE fresh (LIKE outbox INCLUDING ALL); DROP TABLE outbox; ALTER TABLE fresh RENAME TO outbox;"+insert(2))
			if up := fixture.Program(t, fixture.Build(t), f.Environ(), "migrate", "up"); up.Code(t) != 0 {
				t.Fatal(up.Log())
			}

			f.DB.Exec(t, insert(3))
			r = streaming(t, f)
			expect(t, f, c.want)
			fixture.Contains(t, r.Log(), "the publication was redefined", "the table is a new one", "walrelay audit")
		})
	}
}

// The rows that were copied into a replacement table under its former name are not new events.
func TestReplacementTableIsNotRepublished(t *testing.T) {
	t.Parallel()
	f := withoutSweep(t, "keep")
	alterPublication(t, f, "CREATE TABLE fresh (LIKE outbox INCLUDING ALL); ALTER PUBLICATION {p} ADD TABLE fresh")
	r := streaming(t, f)
	f.DB.Exec(t, insert(1))
	expect(t, f, "1")

	stop(t, f, r)
	f.DB.Exec(t, `INSERT INTO fresh OVERRIDING SYSTEM VALUE SELECT * FROM outbox; ALTER TABLE fresh ALTER id RESTART 100;
		ALTER TABLE outbox RENAME TO previous; ALTER TABLE fresh RENAME TO outbox;`+insert(2))
	r = streaming(t, f)
	expect(t, f, "1 2")
	expectNoGap(t, r)
}
