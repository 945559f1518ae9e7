package table

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5"

	"walrelay/decoder"
	"walrelay/postgres"
	"walrelay/postgres/settle"
)

const (
	uuidLength   = 36
	maxMessageID = 1 << 10 // bytes of an event id whose column has no limit
)

// MessageColumn is what the catalog knows about a column for which a logical message may have no field.
type MessageColumn struct {
	Name          string // empty if the column was dropped
	notNullDomain bool
	generated     bool

	// Initial is the constant that the existing rows received when the column was added, or nil.
	Initial *string
	// Computed is set if the column has a default for which Initial does not stand.
	Computed bool
}

// ReadMessageColumns returns all columns that the table has had, in the order of their numbers.
func (o *Outbox) ReadMessageColumns(ctx context.Context, conn *pgx.Conn, info Info) ([]MessageColumn, error) {
	const literal = `^('([^']|'')*'(::[^'|]+)?|[-0-9.]+|true|false)$`
	rows := postgres.Query(ctx, conn, `/* walrelay:message-columns */
SELECT CASE WHEN a.attisdropped THEN '' ELSE a.attname::text END, coalesce(t.typnotnull, false), a.attgenerated <> '',
       (a.attmissingval::text::text[])[1], a.attidentity <> '' OR coalesce(NOT (a.atthasmissing AND e.text ~ $2) AND e.text IS NOT NULL, false)
FROM pg_attribute a LEFT JOIN pg_type t ON t.oid = a.atttypid LEFT JOIN pg_attrdef d ON (d.adrelid, d.adnum) = (a.attrelid, a.attnum),
     LATERAL (SELECT coalesce(pg_get_expr(d.adbin, d.adrelid), t.typdefault)) e (text)
WHERE a.attrelid = $1 AND a.attnum > 0 ORDER BY a.attnum`, info.TableOID, literal)

	columns, err := postgres.Collect(rows, func(row pgx.CollectableRow) (c MessageColumn, err error) {
		err = row.Scan(&c.Name, &c.notNullDomain, &c.generated, &c.Initial, &c.Computed)
		return c, err
	})
	if err != nil {
		return nil, fmt.Errorf("read the columns of %s: %w", o.Table, err)
	}

	return columns, nil
}

// CheckMessages returns a FatalError if a logical message could not give the same record as a row, or
// could not be stored as a dead letter. It does nothing without REPLICATION_MESSAGE_PREFIX.
func (o *Outbox) CheckMessages(ctx context.Context, conn *pgx.Conn, info Info) error {
	if o.MessagePrefix == "" {
		return nil
	}

	refuse := func(reason, remedy string) error {
		return &postgres.FatalError{Reason: "REPLICATION_MESSAGE_PREFIX is set, but " + reason, Remedy: remedy + ", or unset it and insert rows"}
	}
	keys := info.Model.Keys

	if encoding := conn.PgConn().ParameterStatus("server_encoding"); encoding != "UTF8" {
		return refuse("the database has the encoding "+encoding, "use a UTF8 database")
	}

	if slices.Contains(info.added, o.Columns.EventID) && info.Model.HasIntegerID() {
		return refuse(fmt.Sprintf("table %s has no event id column", o.Table.DeadLetters()), o.recreateDeadLettersRemedy(o.Columns.EventID))
	}
	if o.Columns.EventID == decoder.None && info.Model.HasIntegerID() || MessageIDLimit(keys.SecondaryKey) < uuidLength {
		return refuse(fmt.Sprintf("table %s has no event id column that can hold a UUID", o.Table), "map a uuid or text column with OUTBOX_COLUMN_EVENT_ID")
	}
	if !info.Model.HasIntegerID() && MessageIDLimit(keys.ID) < uuidLength {
		return refuse(fmt.Sprintf("the row id of table %s has the type %s", o.Table, keys.ID.Type), "change it to bigint, uuid or text")
	}
	if info.Definition.Filter != "" {
		return refuse(fmt.Sprintf("publication %q has a row filter, which PostgreSQL does not apply to messages", o.publication()), "remove the filter")
	}

	columns, err := o.ReadMessageColumns(ctx, conn, info)
	for _, c := range columns {
		switch {
		case c.notNullDomain:
			return refuse(fmt.Sprintf("the type of column %q of table %s is a NOT NULL domain", c.Name, o.Table), "move the constraint to the column")
		case c.generated && o.buildsRecordFrom(info, c.Name):
			return refuse(fmt.Sprintf("column %q of table %s is generated, which PostgreSQL does not do for messages", c.Name, o.Table),
				"point the setting that names it to the column or JSON field that it is computed from")
		}
	}

	return err
}

// buildsRecordFrom reports whether a setting takes a part of the record from the column.
func (o *Outbox) buildsRecordFrom(info Info, column string) bool {
	c := o.Columns
	settings := []string{c.EventID, c.AggregateType, c.AggregateID, c.EventType, c.Payload, c.Headers, c.Topic, c.PartitionKey, c.CreatedAt}
	return slices.ContainsFunc(append(settings, o.ExtraColumns...), func(setting string) bool {
		at, _ := decoder.Locate(info.Columns, setting)
		return at >= 0 && info.Columns[at].Name == column
	})
}

// MessageIDLimit returns how many bytes of an id the key column can hold, or 0 unless it has a uuid or text type.
func MessageIDLimit(key settle.Key) (limit int) {
	name, length, _ := strings.Cut(key.Type, "(")
	if name != "uuid" && name != "text" && name != "character varying" && name != "character" {
		return 0
	}

	if _, err := fmt.Sscanf(length, "%d)", &limit); err != nil {
		return maxMessageID
	}
	return min(limit, maxMessageID)
}
