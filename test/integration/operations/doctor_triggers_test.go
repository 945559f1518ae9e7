package operations

import (
	"slices"
	"strings"
	"testing"

	"walrelay/test/harness"
	"walrelay/test/integration/fixture"
)

func TestDeferredTriggerCreatedAfterTheFunctions(t *testing.T) {
	harness.EachVersion(t, func(t *testing.T, server *harness.Server) {
		f := fixture.New(t, fixture.On(server))
		if b := fixture.Command(t, f.Environ(), "migrate", "up", "--functions"); b.Code(t) != 0 {
			t.Fatal(b.Log())
		}

		f.UseRelayRole(t)
		f.DB.Exec(t, `CREATE FUNCTION note() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN NULL; END';
			CREATE CONSTRAINT TRIGGER note AFTER INSERT ON outbox INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION note()`)
		unsafe := func() []fixture.Finding {
			return slices.DeleteFunc(f.Doctor(t), func(x fixture.Finding) bool { return !strings.Contains(x.Text, "trigger note on public.outbox") })
		}

		want := "warn"
		if server.Major >= 18 {
			want = "fail"
		}

		found := unsafe()
		if len(found) != 1 || string(found[0].Status) != want {
			t.Fatalf("got %v, want one finding with %s", found, want)
		}
		f.DB.Exec(t, found[0].Fix[0].Text)
		if found := unsafe(); len(found) > 0 {
			t.Errorf("after the fix: %v", found)
		}
	})
}

// PostgreSQL reports both causes with SQLSTATE 42P10.
func TestMarkFailsBecauseOfAPublicationOrATrigger(t *testing.T) {
	t.Parallel()
	f := cure{from: 15, sql: "CREATE PUBLICATION other FOR TABLE outbox WHERE (aggregate_type = 'Order')"}.prepare(t)
	expectFinding(t, f, "fail", "triggers", "every column of the replica identity")
	f.DB.Exec(t, `DROP PUBLICATION other; CREATE TABLE log (n int); GRANT ALL ON log TO PUBLIC;
		CREATE FUNCTION log() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN INSERT INTO public.log VALUES (1) ON CONFLICT (n) DO NOTHING; RETURN NEW; END $$;
		CREATE TRIGGER log BEFORE UPDATE ON outbox FOR EACH ROW EXECUTE FUNCTION log()`)
	expectFinding(t, f, "fail", "triggers", "change the trigger")
}
