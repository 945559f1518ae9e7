package platforms

import (
	"errors"
	"strings"
	"testing"

	"walrelay/postgres"
	"walrelay/test/harness/oracle"
	"walrelay/test/integration/fixture"
)

// If PostgreSQL rejects the update or delete despite sufficient privileges, the relay detects it at
// startup. If the rejections begin later, restarts do not republish the event each time.
func TestSettlingIsRefused(t *testing.T) {
	t.Parallel()
	const refuse = "CREATE FUNCTION refuse() RETURNS trigger LANGUAGE plpgsql AS $$BEGIN RAISE EXCEPTION 'events are never changed'; END$$; "
	for _, c := range []struct {
		name, after, sql, fix string
		want                  []string
	}{
		{
			name: "trigger", after: "mark", sql: refuse + "CREATE TRIGGER guard BEFORE UPDATE ON outbox FOR EACH ROW EXECUTE FUNCTION refuse()",
			fix: "DROP TRIGGER guard ON outbox", want: []string{"events are never changed", "refuse()", "cannot be marked"},
		},
		{
			name: "deferred trigger", after: "delete",
			sql: refuse + "CREATE CONSTRAINT TRIGGER guard AFTER DELETE ON outbox DEFERRABLE INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION refuse()",
			fix: "DROP TRIGGER guard ON outbox", want: []string{"events are never changed", "cannot be deleted"},
		},
		{
			name: "foreign key", after: "delete", sql: "CREATE TABLE audit (event bigint REFERENCES outbox); INSERT INTO audit SELECT id FROM outbox",
			fix: "DROP TABLE audit", want: []string{"foreign key", "RELAY_AFTER_PUBLISH=mark"},
		},
		{
			name: "replica identity", after: "mark", sql: "ALTER TABLE outbox REPLICA IDENTITY NOTHING; CREATE PUBLICATION other FOR TABLE outbox",
			fix: "DROP PUBLICATION other", want: []string{"REPLICA IDENTITY FULL"},
		},
	} {
		for _, mode := range []string{"auto", "polling"} {
			t.Run(c.name+"/"+mode, func(t *testing.T) {
				t.Parallel()
				f := fixture.New(t, fixture.Set("RELAY_MODE", mode), fixture.Set("RELAY_AFTER_PUBLISH", c.after))
				w := f.Writer(t)

				refused := func() {
					t.Helper()
					err := f.Relay(t).Wait(t)
					if _, fatal := errors.AsType[*postgres.FatalError](err); !fatal {
						t.Fatalf("the relay exited with %v", err)
					}

					for _, want := range c.want {
						if !strings.Contains(err.Error(), want) {
							t.Errorf("%q does not contain %q", err, want)
						}
					}
				}

				fixture.Commit(t, w, fixture.Order("1"))
				f.DB.Exec(t, c.sql)
				refused()
				f.DB.Exec(t, c.fix)
				r := f.Relay(t).Ready(t)
				f.Events(t, 1)

				// Repeat the rejection under a running relay. A foreign key cannot cause that, because
				// nothing references a new row.
				if c.name != "foreign key" {
					fixture.Await(t, "the event is settled", func() bool { return open(t, f) == "0" })
					f.DB.Exec(t, strings.TrimPrefix(c.sql, refuse))
					fixture.Commit(t, w, fixture.Order("2"))
					if err := r.Wait(t); err == nil || !strings.Contains(err.Error(), c.want[0]) {
						t.Errorf("the relay exited with %v", err)
					}

					for range 3 {
						refused()
					}
					f.DB.Exec(t, c.fix)
					r = f.Relay(t).Ready(t)
				}
				fixture.Await(t, "every event is settled", func() bool { return open(t, f) == "0" })
				r.Stop(t)
				if v := oracle.Verify(t, w.Committed(), oracle.FromRecords(f.Events(t, len(w.Committed())))); v.Duplicates > 1 {
					t.Errorf("%d events were published again", v.Duplicates)
				}
			})
		}
	}
}

// open returns the number of pending rows.
func open(t *testing.T, f *fixture.Fixture) string {
	return f.DB.Text(t, "SELECT count(*) FROM outbox WHERE published_at IS NULL")
}
