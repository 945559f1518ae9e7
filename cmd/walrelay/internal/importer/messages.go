package importer

import (
	"context"
	"maps"
	"regexp"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgtype"

	"walrelay/internal/commalist"
	"walrelay/outbox"
	"walrelay/postgres"
)

const (
	decodeClass = "io.debezium.connector.postgresql.transforms.DecodeLogicalDecodingMessageContent"

	prefixSetting = "REPLICATION_MESSAGE_PREFIX"
)

// messageTable returns the schema of messages for a connector that captures no table. It is not the
// default outbox, whose rows another connector may publish.
func messageTable() outbox.Table { return outbox.Table{Schema: "public", Name: "outbox_messages"} }

// decodesMessages reports whether the connector has the transform that turns logical messages into
// input for the event router.
func (t *translation) decodesMessages() bool {
	c := t.connector
	return slices.ContainsFunc(commalist.Split(c.peek("transforms")), func(alias string) bool { return c.peek("transforms."+alias+".type") == decodeClass })
}

// translateMessages adds the connector's logical messages to the pipeline of its outbox table, or to
// a new one if it has none. It returns all pipelines.
func (t *translation) translateMessages(ctx context.Context, tables []*pipeline) ([]*pipeline, error) {
	p := &pipeline{table: messageTable(), settings: maps.Clone(t.common), messages: &messageInput{}}
	if len(tables) > 0 {
		p.table = tables[0].table
	}

	if err := t.readColumns(ctx, p); err != nil {
		return nil, err
	}

	if !t.translateTransforms(p) {
		return tables, nil
	}

	t.checkMessageSource()
	prefix := t.messagePrefix()

	if len(tables) > 1 {
		t.result.problem("Messages take their schema from one table, but the connector captures several: " +
			"import one copy of the file with a single table, and another with the remaining tables and without the decoding transform.")
		return tables, nil
	}

	t.checkMessageTable(p)
	t.noteMessageDifferences(p)

	if len(tables) == 0 {
		p.settings["RELAY_EXISTING_ROWS"] = "skip"
		t.result.add(p)
		tables = append(tables, p)
	} else {
		t.compareWithRows(p, tables[0])
		tables[0].settings = p.settings
	}

	p.settings[prefixSetting] = prefix
	return tables, nil
}

// messageInput is what the transforms of a pipeline's logical messages have established.
type messageInput struct {
	decoded bool     // the decoding transform has been applied
	nulls   bool     // it keeps null fields
	placed  []string // the fields of table.fields.additional.placement
}

// translateDecoding translates the decoding transform, which has no effect on rows.
func (t *translation) translateDecoding(p *pipeline, prefix string) {
	if p.messages != nil && !p.messages.decoded {
		p.messages.decoded = true
		p.messages.nulls = t.connector.useBool(prefix+"fields.null.include", "false", "ROUTER_EXPAND_JSON")
	}
}

// adaptEventRouter adjusts a translated event router to messages. Debezium infers their types from
// the JSON, so a payload that is an object is already expanded when it reaches the router.
func (t *translation) adaptEventRouter(p *pipeline, prefix string) {
	if p.settings["ROUTER_TIMESTAMP"] != "" {
		t.connector.refuse(prefix+"table.field.event.timestamp", "Debezium cannot read a timestamp from a logical message, and fails: remove the property")
	}
	if p.settings["ROUTER_ENVELOPE"] != "" && p.settings["ROUTER_VALUE_CONVERTER"] == withSchema {
		t.result.problem("Debezium names the schema of a message's envelope after an aggregate type alone; walrelay appends .Value and writes no version. " +
			"Check that no consumer reads the schema's name.")
	}

	switch {
	case p.hasStringPayload():
	case p.messages.nulls:
		p.settings["ROUTER_EXPAND_JSON"] = "nulls"
	default:
		p.settings["ROUTER_EXPAND_JSON"] = "true"
	}
}

// checkMessageSource refuses the properties with which Debezium decodes no message.
func (t *translation) checkMessageSource() {
	c := t.connector
	if !strings.EqualFold(c.peek("plugin.name"), "pgoutput") {
		c.refuse("plugin.name", "Debezium reads logical messages only with pgoutput")
	}

	if mode := t.common["ROUTER_BINARY_HANDLING"]; mode != "" && mode != "bytes" {
		c.refuse("binary.handling.mode", "Debezium decodes logical messages only with bytes, and otherwise fails: remove the property")
	}
}

// literalPrefix matches a pattern that is meant as one prefix.
var literalPrefix = regexp.MustCompile(`^\^?((?:[\w-]|\\?\.|\\-|\[\.\])+)\$?$`)

// messagePrefix returns the one prefix that the connector reads, or "" if it is refused.
func (t *translation) messagePrefix() string {
	const key = "message.prefix.include.list"
	c := t.connector
	patterns := commalist.Split(c.use(key, "", prefixSetting))
	c.classify("message.prefix.exclude.list", notNeeded, "walrelay reads only the prefix in "+key)

	if len(patterns) == 0 {
		c.refuse(key, "is not set, so Debezium reads every prefix that is not excluded, but walrelay reads one: set it to your writers' prefix")
		return ""
	}

	m := literalPrefix.FindStringSubmatch(patterns[0])
	if m == nil || len(patterns) > 1 {
		c.refuse(key, "is not one literal prefix of letters, digits, '_', '-' and '.': make all writers use one, and set the property to it")
		return ""
	}

	prefix := strings.NewReplacer(`\`, "", "[", "", "]", "").Replace(m[1])
	t.result.note("Debezium matches the prefix as a case-insensitive pattern. walrelay reads exactly %q and ignores all other prefixes: "+
		"check the writers' spelling.", prefix)
	return prefix
}

// compareWithRows reports the settings that the rows of a table need but its messages cannot have.
func (t *translation) compareWithRows(messages, rows *pipeline) {
	all := maps.Clone(messages.settings)
	maps.Copy(all, rows.settings)

	differing := slices.DeleteFunc(slices.Sorted(maps.Keys(all)), func(name string) bool { return messages.settings[name] == rows.settings[name] })
	if len(differing) > 0 {
		t.result.problem("Debezium encodes the rows of %s and the messages differently, but walrelay has one %s for both, which is set for the messages. "+
			"If nothing inserts rows, replace table.include.list with table.exclude.list=.* in the file.", rows.table, strings.Join(differing, " and one "))
	}
}

// noteMessageDifferences reports the differences that depend on what the writers emit.
func (t *translation) noteMessageDifferences(p *pipeline) {
	r := t.result
	payload := p.settings["OUTBOX_COLUMN_PAYLOAD"]
	r.note("Debezium also publishes non-transactional messages. walrelay only counts and logs them: " +
		"check that the writers pass true as the first argument of pg_logical_emit_message.")

	if p.hasStringPayload() {
		r.note("The records are identical only if the field %q is a JSON string; walrelay reads an object or array as a string of its JSON text. "+
			"If the writers emit objects, make the column json and import again.", payload)
	} else {
		r.note("The records are identical only if the field %q is a JSON object; walrelay encodes other values differently. "+
			"If the writers emit strings, make the column text and import again.", payload)
	}

	r.note("A message that is malformed or lacks a field that the event router reads stops Debezium. walrelay reads a missing field as NULL, " +
		"unless it is a required one and the message also has an unknown field. It stores such a message, or one that it cannot convert, as a dead letter.")
	r.note("Debezium keeps the JSON type of a key or additional field, but in a text column walrelay makes a number a string and refuses a boolean: " +
		"give the columns of numbers and booleans the type bigint or boolean.")

	if p.settings["ROUTER_EXPAND_JSON"] != "" {
		r.note("If the objects in an array of a payload have different fields, Debezium may order the fields differently, " +
			"and its JSON schema declares the objects required; walrelay declares them optional.")
	}

	converters := []string{p.settings["ROUTER_KEY_CONVERTER"], p.settings["ROUTER_VALUE_CONVERTER"], p.settings["ROUTER_HEADER_CONVERTER"]}
	if p.messages.nulls && slices.Contains(converters, withSchema) {
		r.note("In a JSON schema, Debezium gives a null key, payload or additional field of a message the type bytes; walrelay uses its column's type.")
	}
	r.note("The WAL is the only copy of a message: if the slot is lost, so are the unpublished messages, and walrelay audit cannot compare them.")
}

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
