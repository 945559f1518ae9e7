package deadletter

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgtype"

	"walrelay/decoder"
	"walrelay/outbox"
	"walrelay/postgres"
	"walrelay/postgres/settle"
	"walrelay/postgres/table"
	"walrelay/postgres/tablecheck"
)

type attribute = table.Attribute

// Schema describes a dead-letter table and how its columns correspond to those of the outbox.
type Schema struct {
	OID            uint32
	Keys           settle.Keys              // the row identity, with dead-letter column names
	Columns        []decoder.Column         // the event's columns, with outbox column names
	DecoderOptions decoder.More             // options for decoding Columns
	Writes         settle.DeadLetterColumns // how to copy an outbox row
	HasRows        bool                     // the table is not empty; published and discarded rows count
	KeyFormat      KeyFormat

	store      Store
	info       table.Info
	names      outbox.Columns
	outbox     []attribute          // the columns of the outbox
	pairs      map[string]attribute // dead-letter columns by outbox column name
	own        []string             // columns copied from the outbox
	addedOwn   []string             // those of own that were added after the table was created
	essentials []essential
	indexed    bool // the table has the indexes of migration 0007
	routesOnly bool // see ForRouting
	forCopies  bool // an invalid message is read as the payload, for RELAY_DEAD_LETTER_TOPIC
}

// idColumns returns the quoted columns that identify the outbox row of a dead letter.
func (s *Schema) idColumns() (row, event string) {
	return pgx.Identifier{s.Writes.ID}.Sanitize(), pgx.Identifier{s.Writes.EventID}.Sanitize()
}

// eventIDColumn returns the quoted name and the type of the event id column, or else of the row id.
func (s *Schema) eventIDColumn() (column, typ string) {
	l, exists := s.pairs[s.names.EventID]
	if !exists {
		l = s.pairs[s.names.ID]
	}
	return pgx.Identifier{l.Name}.Sanitize(), l.Type
}

// ReadSchema inspects the dead-letter table. If it is missing or unusable, why holds the reason and
// the fix. A table without migration 0006 is a *postgres.FatalError.
func (st Store) ReadSchema(ctx context.Context, conn *pgx.Conn, info table.Info) (schema Schema, why string, err error) {
	return st.readSchema(ctx, conn, info, writableSQL)
}

// The conditions that the role may read the dead-letter table t, and that it may also change it.
const (
	readableSQL = "has_table_privilege(t.oid, 'SELECT')"
	writableSQL = readableSQL + " AND has_table_privilege(t.oid, 'INSERT') AND has_table_privilege(t.oid, 'UPDATE') AND has_table_privilege(t.oid, 'DELETE')"
)

func (st Store) readSchema(ctx context.Context, conn *pgx.Conn, info table.Info, permittedSQL string) (schema Schema, why string, err error) {
	name := st.outbox.Table.DeadLetters()
	var permitted bool
	var keys uniqueKeys
	b := postgres.NewBatch(conn)
	found := b.Query(ctx, `/* walrelay:letter-table */
SELECT coalesce(t.oid, 0), coalesce(`+permittedSQL+`, false), `+uniqueKeysSQL+`
FROM (SELECT to_regclass($1)::oid AS oid) t`, name.SQL())
	attributes := st.outbox.QueueAttributes(ctx, b)

	err = found.Scan(&schema.OID, &permitted, &keys)
	if err != nil {
		return schema, "", fmt.Errorf("look up table %s: %w", name, err)
	}

	why, err = st.matchColumns(info, &schema, attributes)
	switch {
	case errors.As(err, new(*postgres.FatalError)):
		return schema, "", err
	case err != nil:
		return schema, "", fmt.Errorf("look up table %s: %w", name, err)
	case schema.OID == 0:
		return schema, fmt.Sprintf("table %s does not exist: run %s", name, st.outbox.Command("migrate up")), nil
	case info.DeadLetterNameTaken:
		return schema, st.outbox.NameTakenError().Error(), nil
	case !permitted:
		return schema, fmt.Sprintf("role %q lacks privileges on the dead-letter table: ", st.outbox.Database.User) +
			postgres.ShowSQL("GRANT SELECT, INSERT, UPDATE, DELETE ON %s TO %s", name.SQL(), pgx.Identifier{st.outbox.Database.User}.Sanitize()), nil
	case why != "":
		return schema, why, nil
	}

	for _, key := range []settle.Key{info.Model.Keys.ID, info.Model.Keys.SecondaryKey} {
		if _, paired := schema.pairs[key.Name]; !paired {
			why = fmt.Sprintf("table %s has no column %q, which identifies rows: retry or discard its rows with the previous settings, "+
				"then drop it and run %s", name, key.Name, st.outbox.Command("migrate up"))
			return schema, cmp.Or(schema.explainRenamedKey(keys), why), nil
		}
	}

	if !st.outbox.Shard.Whole() {
		if err := schema.useShardKey(st.outbox, info); err != nil {
			return schema, "", err
		}
	}

	schema.Keys = info.Model.Keys
	schema.KeyFormat = schema.keyFormat(conn.PgConn().ParameterStatus("server_encoding"))

	schema.Keys.ID.Name = schema.Writes.ID
	schema.Writes.EventID = schema.pairs[info.Model.Keys.SecondaryKey.Name].Name
	schema.Keys.SecondaryKey.Name = schema.Writes.EventID

	schema.Writes.Open = info.Model.PendingSQL("(w.o)")
	schema.Writes.Unique = postgres.Ident(schema.Writes.ID)
	if info.Model.Keys.SecondaryKey.Name == st.outbox.Columns.EventID && st.outbox.Columns.EventID != st.outbox.Columns.ID {
		schema.Writes.Unique += ", " + postgres.Ident(schema.Writes.EventID)
	} else if info.Model.HasIntegerID() {
		schema.allowReusedIDs()
		if info.IDGeneration.SQL != "" {
			schema.trackGenerations(st.outbox.SettleTarget(info))
		}
	}

	if keys.exclude(schema.Writes.Unique) {
		why = fmt.Sprintf("table %s identifies rows by other columns than OUTBOX_COLUMN_ID and OUTBOX_COLUMN_EVENT_ID name: "+
			"retry or discard its rows with the previous settings, then drop it and run %s", name, st.outbox.Command("migrate up"))
		return schema, cmp.Or(schema.explainRenamedKey(keys), why), nil
	}

	sql := "/* walrelay:letters */ SELECT EXISTS (SELECT FROM " + name.SQL() + "), " + indexedSQL() + st.outbox.GuardSQL("WHERE")
	if err := postgres.Query(ctx, conn, sql, name.SQL()).Scan(&schema.HasRows, &schema.indexed); err != nil {
		return schema, "", fmt.Errorf("read %s: %w", name, err)
	}

	return schema, "", nil
}

// requireSchema is like ReadSchema, but an unusable table is a FatalError.
func (st Store) requireSchema(ctx context.Context, conn *pgx.Conn) (info table.Info, schema Schema, err error) {
	info, err = tablecheck.Inspect(ctx, conn, st.outbox)
	if err != nil {
		return info, schema, err
	}

	schema, why, err := st.ReadSchema(ctx, conn, info)
	if err != nil {
		return info, schema, err
	}
	if why != "" {
		return info, schema, &postgres.FatalError{Reason: why}
	}

	return info, schema, nil
}

// storedID is the name in Columns of the raw value of the dead letter's id column. It differs from
// the event's row id if the dead letter was renumbered because a newer row reused that id.
const storedID = "letter_stored_id"

// allowReusedIDs supports an outbox that reuses row ids. If a new dead letter needs the id of an
// old one, the old one gets a substitute id (postgres/settle/displace.go). Both ids are therefore read:
// the original goes into the published event, and the substitute identifies the row to update.
func (s *Schema) allowReusedIDs() {
	s.Writes.Displace = true
	s.Columns = append(s.Columns, decoder.Column{Name: storedID, TypeOID: pgtype.Int8OID})
	s.DecoderOptions.ID = storedID
}

// readColumns matches the columns of both tables. why is set if they are incompatible.
func (st Store) readColumns(ctx context.Context, conn *pgx.Conn, info table.Info, schema *Schema) (why string, err error) {
	return st.matchColumns(info, schema, st.outbox.QueueAttributes(ctx, postgres.NewBatch(conn)))
}

func (st Store) matchColumns(info table.Info, schema *Schema, attributes func() (all, deadLetters []attribute, err error)) (why string, err error) {
	all, deadLetters, err := attributes()
	if err != nil {
		return "", err
	}

	if isOutdated(deadLetters) && !info.DeadLetterNameTaken {
		return "", st.outdatedError()
	}

	schema.store = st
	schema.info = info
	schema.names = st.outbox.Columns
	schema.pairs = table.MatchColumns(all, deadLetters)
	schema.DecoderOptions = info.Model.DecoderOptions
	schema.DecoderOptions.ByteaPrefix = byteaPrefix
	schema.outbox = slices.DeleteFunc(all, func(a attribute) bool { return a.Dropped })

	copied := slices.IndexFunc(deadLetters, func(l attribute) bool { return l.Name == OrderColumn })
	for i, l := range deadLetters {
		if l.Dropped || l.Name == OrderColumn || strings.HasPrefix(l.Name, "letter_") {
			continue
		}

		schema.own = append(schema.own, l.Name)
		if i > copied {
			schema.addedOwn = append(schema.addedOwn, l.Name)
		}
		if _, paired := schema.pairs[l.Name]; !paired && l.Name != decoder.None && schema.fieldOf(l.Name) != "" {
			schema.pairs[l.Name] = l // dropped from the outbox, but older dead letters have values
		}
	}

	name := st.outbox.Table.DeadLetters()
	rows, err := decoder.NewRows(name, st.outbox.Columns, schema.readableColumns(), schema.DecoderOptions)
	if err != nil {
		return err.Error(), nil
	}

	schema.Columns = rows.Columns()
	schema.essentials = schema.findEssentials()
	schema.Writes = schema.writeColumns(st.outbox.Table, st.outbox.MessagePrefix != "")

	return "", nil
}

// isOutdated reports whether a dead-letter table with these columns exists, and lacks migration 0006.
func isOutdated(deadLetters []attribute) bool {
	return len(deadLetters) > 0 && !slices.ContainsFunc(deadLetters, func(a attribute) bool { return a.Name == "letter_rest" })
}

func (st Store) outdatedError() error {
	return &postgres.FatalError{
		Reason: fmt.Sprintf("table %s is too old: it lacks the column letter_rest", st.outbox.Table.DeadLetters()),
		Remedy: "run " + st.outbox.Command("migrate up"),
	}
}

// DiscardedAt is the published_at value of a discarded row that could not be deleted. Retention
// treats it as expired.
const DiscardedAt = "'epoch'"
