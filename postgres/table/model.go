package table

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgtype"

	"walrelay/checkpoint"
	"walrelay/decoder"
	"walrelay/internal/rowstatus"
	"walrelay/outbox"
	"walrelay/postgres"
	"walrelay/postgres/catalog"
	"walrelay/postgres/searchpath"
	"walrelay/postgres/settle"
)

// Model describes how rows are identified, ordered, recognised as pending and marked.
type Model struct {
	Keys           settle.Keys
	Order          []string // polling sort keys, as SQL expressions over the alias l
	DecoderOptions decoder.More

	integerID   bool
	numbered    bool   // the table has the OrderColumn
	publishedAt string // name of the published_at column; empty if there is none
	pending     []rowstatus.Column
	published   []rowstatus.Column
	own         []rowstatus.Column    // the part of pending that selects this relay's rows
	markTimes   []string              // columns that get the time of the mark
	marks       []string              // SQL assignments that mark a row
	types       map[string]columnType // by column name; nil if all that statements compare are built in
}

// inStatusSQL returns the condition that the row alias has one of the values. It uses literals, because a
// condition with parameters cannot match a partial index.
func (m Model) inStatusSQL(s rowstatus.Column, row string) string {
	column := row + "." + postgres.Ident(s.Name)
	if row == "" {
		column = postgres.Ident(s.Name)
	}

	var terms []string
	for _, v := range s.Values {
		if v == nil {
			terms = append(terms, column+" IS NULL")
		} else {
			terms = append(terms, m.types[s.Name].operators.Equal(column, postgres.Literal(*v)))
		}
	}

	if len(terms) == 1 {
		return terms[0]
	}

	return "(" + strings.Join(terms, " OR ") + ")"
}

// allInStatusSQL returns the conjunction of inStatusSQL for the columns.
func (m Model) allInStatusSQL(columns []rowstatus.Column, row string) string {
	var all []string
	for _, s := range columns {
		all = append(all, m.inStatusSQL(s, row))
	}
	return cmp.Or(strings.Join(all, " AND "), "true")
}

// PendingSQL returns the SQL condition that a row is not marked. row is an optional table alias.
func (m Model) PendingSQL(row string) string {
	if len(m.pending) == 0 && m.publishedAt != "" {
		return m.inStatusSQL(rowstatus.Column{Name: m.publishedAt, Values: []*string{nil}}, row)
	}
	return m.allInStatusSQL(m.pending, row)
}

// SettleTarget describes the table for a settle.Settler.
func (o *Outbox) SettleTarget(info Info) settle.Target {
	target := settle.Target{Table: o.Table, Keys: info.Model.Keys, After: o.AfterPublish, Mark: info.MarkSQL(), Guard: o.GuardSQL("AND"),
		Policies: info.RowSecurity, Generation: info.IDGeneration.SQL, Open: info.Model.PendingSQL, ByID: info.IsIndexed(info.Model.Keys.ID.Name)}
	if info.Layout.OrderedIDs {
		target.MinRangeRows = cmp.Or(o.MinRangeRows, settle.MinRangeRows)
	}
	if info.partitionedByTime {
		target.PartitionedBy = o.Columns.CreatedAt
		target.Zone = info.Definition.Zone
	}
	return target
}

// HasIntegerID reports whether row ids are integers.
func (m Model) HasIntegerID() bool { return m.integerID }

// IDArrayType returns the SQL type of an array of row ids.
func (m Model) IDArrayType() string { return m.Keys.ID.CastType() + "[]" }

// IDInSQL returns the condition that column, which holds row ids, is an element of array.
func (m Model) IDInSQL(column, array string) string { return m.Keys.ID.Operators.In(column, array) }

// MarkSQL returns the SQL assignments that mark a row as published.
func (info Info) MarkSQL() string { return strings.Join(info.Model.marks, ", ") }

// StatusColumns returns the columns in a value of OUTBOX_PENDING or OUTBOX_PUBLISHED, which may be a stored one.
func StatusColumns(setting string) (names []string) {
	states, _ := rowstatus.Parse(rowstatus.Respell(setting)) // readModel reports errors
	for _, s := range states {
		names = append(names, s.Name)
	}
	return names
}

// Marks reports whether marking a row sets the column.
func (o *Outbox) Marks(column string) bool {
	return o.AfterPublish == checkpoint.Mark && (column == o.Columns.PublishedAt || slices.Contains(StatusColumns(o.Published), column))
}

// parseStatusSettings sets m.pending and m.published, unless it finds problems.
func (m *Model) parseStatusSettings(o *Outbox) (problems []error) {
	pending, err := rowstatus.Parse(o.Pending)
	if err != nil {
		problems = append(problems, &postgres.FatalError{Reason: "OUTBOX_PENDING: " + err.Error()})
	}

	published, err := rowstatus.Parse(o.Published)
	if err != nil {
		problems = append(problems, &postgres.FatalError{Reason: "OUTBOX_PUBLISHED: " + err.Error()})
	}

	for _, s := range published {
		if len(s.Values) > 1 {
			problems = append(problems, &postgres.FatalError{
				Reason: fmt.Sprintf("OUTBOX_PUBLISHED: column %q has two values", s.Name),
				Remedy: "keep only the value that marks a row as published",
			})
		}
	}

	if len(problems) == 0 {
		m.pending = pending
		m.published = published
	}
	return problems
}

// readModel derives info.Model from the settings and the table's columns. problems are configuration
// errors for the user to fix, and err is a failed query.
func (o *Outbox) readModel(ctx context.Context, conn *pgx.Conn, info *Info) (problems []error, err error) {
	m := &info.Model
	if problems := m.parseStatusSettings(o); len(problems) > 0 {
		return problems, nil
	}
	if err := o.readMarks(ctx, conn, info); err != nil {
		return nil, err
	}

	m.own = info.ownConditions()
	problems = slices.Concat(info.checkTimeValues("OUTBOX_PENDING", o.Pending, m.pending), info.checkTimeValues("OUTBOX_PUBLISHED", o.Published, m.published))

	if slices.Contains(o.ExtraColumns, outbox.WithDefinitions) {
		m.DecoderOptions.Definitions, err = catalog.Columns(ctx, conn, info.TableOID)
		if err != nil {
			return nil, err
		}
	}

	for i, name := range o.ExtraColumns {
		if at, _ := decoder.Locate(info.Columns, name); at < 0 {
			if err := o.MissingColumn(name); err != nil && !slices.Contains(o.ExtraColumns[:i], name) {
				problems = append(problems, &postgres.FatalError{Reason: fmt.Sprintf("table %s: %v", o.Table, err)})
			}
			name = decoder.None
		}
		m.DecoderOptions.Columns = append(m.DecoderOptions.Columns, name)
	}

	if len(problems) > 0 {
		return problems, nil
	}

	id := info.Column(o.Columns.ID)
	event := info.Column(o.Columns.EventID)
	created := info.Column(o.Columns.CreatedAt)

	// Adding a column must not change the secondary key, by which dead letters and checkpoints identify their rows.
	if slices.Contains(info.added, event.Name) && event.Name != id.Name {
		event = decoder.Column{}
	}

	integerID := slices.Contains([]uint32{pgtype.Int2OID, pgtype.Int4OID, pgtype.Int8OID}, id.TypeOID)
	compact := integerID && event.TypeOID == pgtype.UUIDOID
	m.integerID = integerID || id.Name == ""
	m.numbered = info.Column(OrderColumn).TypeOID == pgtype.Int8OID && id.Name != OrderColumn
	m.Order = m.orderBy("l." + postgres.Ident(o.Columns.ID))

	if compact && len(m.pending)+len(m.published) == 0 {
		m.Keys = settle.Keys{ID: settle.Key{Name: o.Columns.ID, Type: "bigint"}, SecondaryKey: settle.Key{Name: o.Columns.EventID, Type: "uuid"}}
		return nil, nil
	}

	types, err := o.readTypes(ctx, conn, info.TableOID)
	if err != nil {
		return nil, err
	}
	if id.Name == "" {
		return nil, nil
	}

	m.types = types
	m.Keys.ID = m.key(id.Name)
	if compact { // checkpoint.Row stores every integer id as an int64
		m.Keys.ID.Type = "bigint"
	}

	switch {
	case event.Name != "" && event.Name != id.Name:
		m.Keys.SecondaryKey = m.key(event.Name)
	case integerID && created.Name != "" && types[created.Name].notNull && !slices.Contains(info.added, created.Name):
		// distinguishes ids after a sequence restart
		m.Keys.SecondaryKey = m.key(created.Name)
	default:
		m.Keys.SecondaryKey = m.Keys.ID
	}

	if !compact {
		m.DecoderOptions.ID = m.Keys.ID.Name
		m.DecoderOptions.SecondaryKey = m.Keys.SecondaryKey.Name
	}
	if !integerID { // neither a uuid nor now() orders the rows within a transaction
		m.Order = m.orderBy(insertionOrder(created.Name, types[created.Name])...)
	}

	return o.readStates(ctx, conn, info)
}

func (m Model) key(column string) settle.Key {
	return settle.Key{Name: column, Type: m.types[column].name, Operators: m.types[column].operators}
}

// columnType is a column's SQL type and nullability.
type columnType struct {
	name      string
	notNull   bool
	operators searchpath.Operators
}

// typesSQL takes the operators of a type from its default operator class, which only a superuser can create.
const typesSQL = `/* walrelay:types */
WITH RECURSIVE base (attnum, type) AS (
  SELECT attnum, atttypid FROM pg_attribute WHERE attrelid = $1 AND attnum > 0
  UNION ALL SELECT b.attnum, t.typbasetype FROM base b JOIN pg_type t ON t.oid = b.type AND t.typtype = 'd'
)
SELECT a.attname::text, format_type(a.atttypid, a.atttypmod), a.attnotnull, coalesce(own.schema, ''), coalesce(own.type, '')
FROM pg_attribute a LEFT JOIN LATERAL (
  SELECT o.oprnamespace::regnamespace::text, format_type(b.type, NULL)
  FROM base b JOIN pg_opclass c ON c.opcintype = b.type AND c.opcdefault JOIN pg_amop m ON m.amopfamily = c.opcfamily
  JOIN pg_operator o ON o.oid = m.amopopr AND o.oprname = '=' AND o.oprleft = b.type AND o.oprright = b.type
  WHERE b.attnum = a.attnum AND c.opcnamespace <> 'pg_catalog'::regnamespace AND has_schema_privilege(o.oprnamespace, 'USAGE') LIMIT 1
) own (schema, type) ON true
WHERE a.attrelid = $1 AND a.attnum > 0 AND NOT a.attisdropped`

func (o *Outbox) readTypes(ctx context.Context, conn *pgx.Conn, table uint32) (map[string]columnType, error) {
	types := make(map[string]columnType)
	rows := postgres.Prepared(ctx, conn, typesSQL, table)
	var name string
	var t columnType
	fields := []any{&name, &t.name, &t.notNull, &t.operators.Schema, &t.operators.Type}
	if err := rows.ForEach(fields, func() error { types[name] = t; return nil }); err != nil {
		return nil, fmt.Errorf("read the types of the table's columns: %w", err)
	}
	return types, nil
}

// readStates validates the status values and has PostgreSQL convert each to the text format of its
// column's type, so that the decoder can compare it with streamed values byte for byte.
func (o *Outbox) readStates(ctx context.Context, conn *pgx.Conn, info *Info) (problems []error, err error) {
	var failed error
	canonical := func(variable, column string, value *string) []byte {
		t, exists := info.Model.types[column]
		if !exists {
			problems = append(problems, &postgres.FatalError{
				Reason: fmt.Sprintf("%s: table %s has no column %q", variable, o.Table, column),
				Remedy: "use an existing column, or " + o.InspectAdvice(),
			})
			return nil
		}

		if value == nil {
			return nil
		}

		results, err := conn.PgConn().Exec(ctx, fmt.Sprintf("/* walrelay:value */ SELECT %s::%s", postgres.Literal(*value), t.name)).ReadAll()
		if err != nil && !postgres.IsInvalidValue(err) { // a connection failure does not mean that the value is invalid
			failed = fmt.Errorf("read %q as a value of column %q: %w", *value, column, err)
			return nil
		}
		if err != nil || len(results) != 1 || len(results[0].Rows) != 1 {
			remedy, lookupErr := invalidStatusRemedy(ctx, conn, variable, t.name, *value)
			if lookupErr != nil {
				failed = lookupErr
				return nil
			}

			problems = append(problems, &postgres.FatalError{
				Reason: fmt.Sprintf("%s: %q is not a valid value for column %q of type %s", variable, *value, column, t.name),
				Remedy: remedy,
				Err:    err,
			})
			return nil
		}
		return results[0].Rows[0][0]
	}

	after := map[string][]byte{} // column values of a marked row
	for _, column := range info.Model.markTimes {
		after[column] = []byte("a time")
	}

	for _, s := range info.Model.published {
		if !slices.Contains(info.Model.markTimes, s.Name) {
			after[s.Name] = canonical("OUTBOX_PUBLISHED", s.Name, s.Values[0])
		}
	}

	endsPending := len(info.Model.pending) == 0 && info.HasPublishedAt
	for _, s := range info.Model.pending {
		c := decoder.Condition{Column: s.Name}
		written, changes := after[s.Name]
		for _, value := range s.Values {
			text := canonical("OUTBOX_PENDING", s.Name, value)
			c.Values = append(c.Values, text)
			changes = changes && ((text == nil) != (written == nil) || string(text) != string(written))
		}

		endsPending = endsPending || changes
		if _, exists := info.Model.types[s.Name]; exists { // avoids reporting a missing column twice
			info.Model.DecoderOptions.Open = append(info.Model.DecoderOptions.Open, c)
		}
	}

	if failed != nil {
		return nil, failed
	}

	if len(problems) == 0 && o.MarksRows() && !endsPending && len(info.Model.marks) > 0 {
		problems = append(problems, &postgres.FatalError{
			Reason: fmt.Sprintf("a published row of table %s would stay pending and be republished forever: after the update (%s) it still matches OUTBOX_PENDING",
				o.Table, info.MarkSQL()),
			Remedy: "make OUTBOX_PUBLISHED set one of the columns of OUTBOX_PENDING to another value, as in OUTBOX_PENDING=status=NEW OUTBOX_PUBLISHED=status=SENT",
		})
	}

	return problems, nil
}

// EventKey returns the type and the operators of the event id column.
func (m Model) EventKey(column string) settle.Key {
	if column == m.Keys.SecondaryKey.Name {
		return m.Keys.SecondaryKey
	}
	return m.key(column)
}

// Column returns the named column, or the zero value if it does not exist.
func (info *Info) Column(name string) decoder.Column {
	if at := slices.IndexFunc(info.Columns, func(c decoder.Column) bool { return c.Name == name }); at >= 0 {
		return info.Columns[at]
	}
	return decoder.Column{}
}
