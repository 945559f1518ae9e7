package table

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5"

	"walrelay/checkpoint"
	"walrelay/decoder"
	"walrelay/internal/conn/postgres"
)

const (
	uuidLength   = 36
	maxMessageID = 1 << 10 // bytes of an event id whose column has no limit
)

// CheckMessages returns a FatalError if the dead-letter table could not store every logical message. It
// does nothing without REPLICATION_MESSAGE_PREFIX.
func (o *Outbox) CheckMessages(ctx context.Context, conn *pgx.Conn, v Info) error {
	if o.MessagePrefix == "" {
		return nil
	}
	refuse := func(reason, remedy string) error {
		return &postgres.FatalError{Reason: "REPLICATION_MESSAGE_PREFIX is set, but " + reason, Remedy: remedy + ", or unset it and insert rows"}
	}
	keys := v.Model.Keys
	if encoding := conn.PgConn().ParameterStatus("server_encoding"); encoding != "UTF8" {
		return refuse("the database has the encoding "+encoding, "use a UTF8 database")
	}
	if slices.Contains(v.added, o.Columns.EventID) && v.Model.HasIntegerID() {
		return refuse(fmt.Sprintf("table %s has no event id column", o.Table.DeadLetters()), o.recreateDeadLettersRemedy(o.Columns.EventID))
	}
	if o.Columns.EventID == decoder.None && v.Model.HasIntegerID() || MessageIDLimit(keys.Witness) < uuidLength {
		return refuse(fmt.Sprintf("table %s has no event id column that can hold a UUID", o.Table), "map a uuid or text column with OUTBOX_COLUMN_EVENT_ID")
	}
	if !v.Model.HasIntegerID() && MessageIDLimit(keys.ID) < uuidLength {
		return refuse(fmt.Sprintf("the row id of table %s has the type %s", o.Table, keys.ID.Type), "change it to bigint, uuid or text")
	}
	var column string
	err := postgres.Query(ctx, conn, `/* walrelay:not-null-domains */
SELECT coalesce(min(a.attname::text), '') FROM pg_attribute a JOIN pg_type t ON t.oid = a.atttypid
WHERE a.attrelid = $1 AND a.attnum > 0 AND NOT a.attisdropped AND t.typnotnull`, v.TableOID).Scan(&column)
	if err != nil {
		return fmt.Errorf("read the types of %s: %w", o.Table, err)
	}
	if column != "" {
		return refuse(fmt.Sprintf("the type of column %q of table %s is a NOT NULL domain", column, o.Table), "move the constraint to the column")
	}
	return nil
}

// MessageIDLimit returns how many bytes of an id the key column can hold, or 0 unless it has a uuid or text type.
func MessageIDLimit(key checkpoint.Key) (limit int) {
	name, length, _ := strings.Cut(key.Type, "(")
	if name != "uuid" && name != "text" && name != "character varying" && name != "character" {
		return 0
	}
	if _, err := fmt.Sscanf(length, "%d)", &limit); err != nil {
		return maxMessageID
	}
	return min(limit, maxMessageID)
}
