package importer

import (
	"slices"
	"strings"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgtype"

	"walrelay/outbox"
	"walrelay/postgres"
)

func isText(oid uint32) bool { return oid == pgtype.TextOID || oid == pgtype.VarcharOID }

// hasStringPayload reports whether the table declares that the payload of a message is a JSON string.
func (p *pipeline) hasStringPayload() bool {
	c := p.column(p.settings["OUTBOX_COLUMN_PAYLOAD"])
	return c != nil && isText(c.Type)
}

// checkMessageTable verifies what messages require of their table, or reports how to create it.
func (t *translation) checkMessageTable(p *pipeline) {
	if p.columns == nil {
		t.result.problem("walrelay reads the fields of a message by the columns of table %s, which can stay empty. "+
			"Create it unless it exists, with bigint or boolean for fields that are not strings, and import again with DATABASE_URL set: %s", p.table, p.createSQL())
		return
	}

	if c := p.column(p.settings["OUTBOX_COLUMN_EVENT_ID"]); c != nil && !isText(c.Type) && c.Type != pgtype.UUIDOID {
		t.result.problem("The event id of a message must be a string: make column %q of %s text.", c.Name, p.table)
	}
}

// createSQL returns a statement that creates a table with the fields that the event router reads.
func (p *pipeline) createSQL() string {
	s := p.settings
	var names, columns []string
	for _, name := range append([]string{
		s["OUTBOX_COLUMN_EVENT_ID"], s["OUTBOX_COLUMN_AGGREGATE_TYPE"], s["OUTBOX_COLUMN_AGGREGATE_ID"], s["OUTBOX_COLUMN_PAYLOAD"],
	}, p.messages.placed...) {
		if slices.Contains(names, name) {
			continue
		}

		definition := "text"
		switch name {
		case s["OUTBOX_COLUMN_EVENT_ID"]:
			definition = "text UNIQUE" // NOT NULL would appear in a JSON schema
		case s["OUTBOX_COLUMN_PAYLOAD"]:
			definition = "json"
		case s["ROUTER_PARTITION"]:
			definition = "integer"
		}

		names = append(names, name)
		columns = append(columns, pgx.Identifier{name}.Sanitize()+" "+definition)
	}
	return postgres.InlineSQL(postgres.ShowSQL("CREATE TABLE %s (%s)", pgx.Identifier{p.table.Schema, p.table.Name}.Sanitize(), strings.Join(columns, ", ")))
}

// checkMessageColumn verifies that walrelay, which encodes a field by its column, agrees with
// Debezium, which infers an optional type from the JSON value. converter names a setting.
func (t *translation) checkMessageColumn(p *pipeline, c *outbox.ColumnDefinition, converter string) {
	schema := p.settings[converter] == withSchema
	payload := c.Name == p.settings["OUTBOX_COLUMN_PAYLOAD"]
	var agrees bool
	switch c.Type {
	case pgtype.TextOID, pgtype.VarcharOID, pgtype.BoolOID:
		agrees = !payload || isText(c.Type)
	case pgtype.JSONOID, pgtype.JSONBOID:
		agrees = payload
	case pgtype.UUIDOID, pgtype.Int2OID, pgtype.Int4OID, pgtype.Int8OID:
		// A schema names the UUID type, and Debezium chooses the width of each integer by its value.
		agrees = !payload && !schema
	}

	if c.Type == pgtype.UUIDOID {
		t.result.note("walrelay writes the uuid column %q in lower case, but Debezium keeps a message's spelling: make the column text if they differ.", c.Name)
	}

	switch {
	case !agrees:
		t.result.problem("Debezium encodes the field %q of a message by its JSON type, which differs from the type of that column of %s: "+
			"use text for a string, and json for a payload that is an object.", c.Name, p.table)
	case schema && c.NotNull:
		t.result.problem("Debezium's JSON schema declares every field of a message optional: drop NOT NULL from column %q of %s.", c.Name, p.table)
	case c.Default != "" && (schema || p.messages.nulls && c.Name != p.settings["OUTBOX_COLUMN_EVENT_ID"]):
		t.result.problem("Debezium knows no defaults for the fields of a message: drop the default of column %q of %s.", c.Name, p.table)
	}
}
