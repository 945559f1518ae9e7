package guess

import (
	"fmt"
	"slices"
	"strings"
)

// refusal explains why the table cannot be published, or returns "".
func (t *Table) refusal(payload string) string {
	switch {
	case t.Kind == "v" || t.Kind == "m":
		return "a view is not in the write-ahead log: specify the table that the application inserts into"
	case t.Kind == "f":
		return "a foreign table is not in this server's write-ahead log: inspect it on the remote server"
	case t.has("letterreason"), t.Name.Name == "walrelay_state", t.Name.Name == "walrelay_migrations":
		return "it is one of walrelay's own tables"
	case strings.Contains(normalise(t.Name.Name), "inbox") && !strings.Contains(normalise(t.Name.Name), "outbox"):
		return "it is an inbox, which holds received messages"
	}

	if what := t.jobColumn(); what != "" {
		return fmt.Sprintf("a row is a job (%s) that the service carries out itself: there is no event", what)
	}

	if payload != "" {
		return ""
	}

	if i := slices.IndexFunc(t.Columns, func(c Column) bool { return c.Type == "oid" }); i >= 0 {
		return fmt.Sprintf("no payload column: %s holds the numbers of large objects, which the relay does not read (in Hibernate, remove @Lob)", t.Columns[i].Name)
	}
	if id, kind := t.reference(); id != "" {
		return fmt.Sprintf("no payload column: a row points to a row of another table (%s, %s)", kind, id)
	}

	return noPayload
}

const (
	choosePayload = "if the rows are events, set OUTBOX_COLUMN_PAYLOAD and inspect the table again"
	noPayload     = "no payload column of JSON, text or bytea was recognized: " + choosePayload
)

// jobColumn returns the column that identifies a job queue, whose JSON arguments would otherwise
// pass for a payload.
func (t *Table) jobColumn() string {
	for _, one := range []struct{ column, requires string }{
		{"invocation", "attempts"}, {"handler", "runat"}, {"jobclass", ""}, {"workerclass", ""}, {"worker", "args"}, {"taskname", "args"}, {"taskidentifier", ""},
		{"invocationdata", ""}, {"jobsignature", ""}, {"functionname", "args"}, {"kind", "args"}, {"reservedat", "queue"},
	} {
		if c, ok := t.lookup(one.column); ok && (one.requires == "" || t.has(one.requires)) {
			return c.Name
		}
	}
	return ""
}

// reference finds a polymorphic reference, such as record_type and record_id.
func (t *Table) reference() (id, kind string) {
	for _, c := range t.Columns {
		stem, ok := strings.CutSuffix(normalise(c.Name), "type")
		if other, found := t.lookup(stem + "id"); ok && stem != "" && found {
			return other.Name, c.Name
		}
	}
	return "", ""
}
