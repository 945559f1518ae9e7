package marking

import (
	"strings"
	"testing"

	"walrelay/outbox"
)

func TestScript(t *testing.T) {
	for name, c := range map[string]struct {
		inputs
		want, unwanted string
	}{
		"old rows stay pending":   {inputs{}, `ADD "published_at" pg_catalog.timestamptz;`, "now()"},
		"writers may insert NULL": {inputs{addOrder: true}, "ADD walrelay_order bigint DEFAULT 0;", "NOT NULL"},
		"Liquibase splits it":     {inputs{}, "START TRANSACTION;", "BEGIN;"},
		"the role may be missing": {inputs{grants: []string{ifPresent("GRANT DELETE ON outbox TO relay")}}, "WHEN undefined_object", "$"},
	} {
		c.table = outbox.Table{Schema: "public", Name: "outbox"}
		c.addPublishedAt = "published_at"
		if script := (Plan{Steps: c.steps()}).Script(); !strings.Contains(script, c.want) || strings.Contains(script, c.unwanted) {
			t.Errorf("%s: want %q and no %q in\n%s", name, c.want, c.unwanted, script)
		}
	}
}

func TestLongPartitionNamesGiveDistinctIndexNames(t *testing.T) {
	long := strings.Repeat("x", 60)
	if a, b := objectName(long+"1", "_suffix"), objectName(long+"2", "_suffix"); a == b || len(a) > outbox.NameLimit {
		t.Errorf("got %q and %q", a, b)
	}
}

func TestWarningOfGeneratedMigrations(t *testing.T) {
	for name, c := range map[string]struct {
		in   inputs
		want bool
	}{
		"a column":    {inputs{addOrder: true}, true},
		"an index":    {inputs{indexes: []index{{}}}, true},
		"only grants": {inputs{grants: []string{"GRANT"}}, false},
	} {
		if warning := c.in.warning(); strings.Contains(warning, "generates migrations") != c.want {
			t.Errorf("%s: the warning is %q", name, warning)
		}
	}
}
