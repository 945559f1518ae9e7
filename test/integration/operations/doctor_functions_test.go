package operations

import (
	"strings"
	"testing"

	"walrelay/test/harness"
)

func TestDoctorFailsUntilUnsafeFunctionsAreReplaced(t *testing.T) {
	c := newDeployment(t, harness.Kafka(t))
	admin := map[string]string{"DATABASE_URL": c.db.URL()}
	c.shell(t, admin, "walrelay migrate up --functions")

	// Earlier releases declared their variables without a schema.
	c.db.Exec(t, c.db.Text(t, `SELECT replace(pg_get_functiondef('outbox_append_many(json)'::regprocedure), 'pg_catalog.text', 'text')`))
	bad, out := c.runDoctor(t, nil)
	if len(bad) != 1 || !strings.HasPrefix(bad[0].line, "fail  functions") || !strings.Contains(bad[0].line, "outbox_append_many") {
		t.Fatalf("the unsafe function is not reported:\n%s", out)
	}

	c.shell(t, admin, "walrelay migrate up")
	if bad, out := c.runDoctor(t, nil); len(bad) > 0 {
		t.Errorf("after migrate up:\n%s", out)
	}
}
