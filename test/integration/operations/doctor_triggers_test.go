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
