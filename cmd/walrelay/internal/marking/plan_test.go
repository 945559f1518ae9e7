package marking

import (
	"strings"
	"testing"

	"walrelay/outbox"
)

func TestExistingRowsCountAsPublishedOnlyAfterAnIntactKeep(t *testing.T) {
	for name, c := range map[string]struct {
		history
		want    bool
		refusal string
	}{
		"keep":            {history{keeps: true, ran: true, slot: true, intact: true}, true, ""},
		"Debezium's slot": {history{keeps: true, slot: true, intact: true}, true, ""},
		"delete":          {history{ran: true, slot: true, intact: true}, false, ""},
		"first start":     {history{keeps: true}, false, ""},
		"dropped slot":    {history{keeps: true, ran: true}, false, "slot recover"},
		"gap":             {history{keeps: true, ran: true, slot: true}, false, "slot recover"},
		"snapshot":        {history{keeps: true, ran: true, slot: true, intact: true, snapshot: true}, false, "snapshot"},
	} {
		got, err := c.published("", "slot")
		if got != c.want || (err == nil) != (c.refusal == "") || err != nil && !strings.Contains(err.Error(), c.refusal) {
			t.Errorf("%s: got %v and %v, want %v and %q", name, got, err, c.want, c.refusal)
		}
	}
}

func TestStepsForPublishedAt(t *testing.T) {
	slots := []string{"slot"}
	for name, c := range map[string]struct {
		facts
		want, unwanted string
	}{
		"keep":              {facts{slots: slots}, "ADD walrelay_staged pg_catalog.timestamptz DEFAULT", `ADD "published_at"`},
		"interrupted":       {facts{slots: slots, staged: true}, `RENAME walrelay_staged TO "published_at"`, " ADD "},
		"pending rows":      {facts{}, `ADD "published_at" pg_catalog.timestamptz;`, "now()"},
		"no longer in keep": {facts{staged: true}, "DROP walrelay_staged", "RENAME"},
	} {
		c.table, c.addPublishedAt = outbox.Table{Schema: "public", Name: "outbox"}, "published_at"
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
