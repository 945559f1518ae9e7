package settle

import (
	"encoding/binary"
	"fmt"
	"strconv"
	"strings"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgtype"

	"walrelay/checkpoint"
	"walrelay/internal/pgarray"
	"walrelay/outbox"
	"walrelay/postgres"
	"walrelay/postgres/searchpath"
)

// Keys names the columns that identify a row. The secondary key distinguishes
// rows that had the same id at different times. It equals ID if the table has no such column. The
// zero value stands for a bigint and a uuid.
type Keys struct{ ID, SecondaryKey Key }

// Key is a column name and its SQL type.
type Key struct {
	Name, Type string
	Operators  searchpath.Operators // zero unless the type's operators are outside pg_catalog
}

// CastType returns the type to which a value of the key is cast. A character type has no length, because the column can be
// widened at any time, and a truncated value could match another row.
func (k Key) CastType() string {
	switch name, _, _ := strings.Cut(k.Type, "("); name {
	case "character varying":
		return name
	case "character": // without a length, this means char(1)
		return "bpchar"
	}
	return k.Type
}

// types returns the CastType of the two keys.
func (k Keys) types() (id, secondary string) {
	if k.ID.Type == "" {
		return "bigint", "uuid"
	}
	return k.ID.CastType(), k.SecondaryKey.CastType()
}

// IsCompact reports whether the keys are an integer and a uuid, which Row stores without Text.
func (k Keys) IsCompact() bool {
	id, secondary := k.types()
	return (id == "bigint" || id == "integer" || id == "smallint") && secondary == "uuid"
}

// Unnest returns an SQL expression that expands two array parameters into (id, secondary key) rows.
// KeyStrings supplies their values.
func (k Keys) Unnest(id, secondary string) string {
	a, b := k.types()
	return fmt.Sprintf("unnest(%s::text[]::%s[], %s::text[]::%s[])", id, a, secondary, b)
}

// MatchSQL returns an SQL condition that matches one row against two parameters. Row.Keys supplies
// their values.
func (k Keys) MatchSQL(id, secondary string) string {
	a, b := k.types()
	return k.ID.Operators.Equal(postgres.Ident(k.ID.Name), id+"::text::"+a) + " AND " +
		k.SecondaryKey.Operators.Equal(postgres.Ident(k.SecondaryKey.Name), secondary+"::text::"+b)
}

// JoinSQL returns the condition that the row with the given alias has the keys w.id and w.event_id.
func (k Keys) JoinSQL(alias string) string {
	return k.ID.Operators.Equal(alias+"."+postgres.Ident(k.ID.Name), "w.id") + " AND " +
		k.SecondaryKey.Operators.Equal(alias+"."+postgres.Ident(k.SecondaryKey.Name), "w.event_id")
}

// ComparableSQL returns two expressions for the keys as a list, for both sides of a row-wise IN.
func (k Keys) ComparableSQL(id, secondary string) string {
	return k.ID.Operators.Comparable(id) + ", " + k.SecondaryKey.Operators.Comparable(secondary)
}

// KeyStrings returns the keys of the rows as arguments for Identity.Unnest.
func KeyStrings(rows []checkpoint.Pending) (ids, secondaries []string) {
	ids = make([]string, len(rows))
	secondaries = make([]string, len(rows))
	for i, p := range rows {
		ids[i], secondaries[i] = p.Row.Keys()
	}
	return ids, secondaries
}

// Row builds a Row from the two keys in PostgreSQL's text format.
func (k Keys) Row(id, secondary string) checkpoint.Row {
	if k.IsCompact() {
		number, err := strconv.ParseInt(id, 10, 64)
		event, ok := outbox.ParseEventID(secondary)
		if err == nil && ok {
			return checkpoint.Row{RowID: number, EventID: event}
		}
	}
	return checkpoint.Row{Text: id + "\x00" + secondary}
}

// Scan calls each for every result row. The first two columns must be the keys, in their own types or as concat
// prints them. A cast to text would drop the padding of char(n), which streamed and polled rows have.
// Further columns are scanned into rest.
func (k Keys) Scan(rows pgx.Rows, each func(checkpoint.Row) error, rest ...any) error {
	var id, secondary string
	_, err := pgx.ForEachRow(rows, append([]any{&id, &secondary}, rest...), func() error { return each(k.Row(id, secondary)) })
	return err
}

// keyArrays encodes row keys as two PostgreSQL arrays, reusing its buffers. pgx would allocate
// twice per element of a uuid[].
type keyArrays struct {
	uuids                bool // both keys have that type
	ids, events          []byte
	textIDs, secondaries pgarray.Builder
}

// encode returns the arrays, which are valid until the next call. The binary format is that of
// array_recv: dimensions, NULL flag, element type, length and lower bound, followed by the size and
// value of each element.
func (k *keyArrays) encode(rows []checkpoint.Pending) (ids, events []byte, format int16) {
	if k.uuids && k.encodeUUIDs(rows) {
		return k.ids, k.events, pgx.BinaryFormatCode
	}
	if rows[0].Row.Text != "" {
		return k.encodeText(rows)
	}

	k.ids = appendArray(k.ids[:0], pgtype.Int8OID, len(rows))
	k.events = appendArray(k.events[:0], pgtype.UUIDOID, len(rows))
	for i := range rows {
		row := &rows[i].Row
		k.ids = binary.BigEndian.AppendUint32(k.ids, 8)
		k.ids = binary.BigEndian.AppendUint64(k.ids, uint64(row.RowID))
		k.events = appendUUID(k.events, row.EventID)
	}

	return k.ids, k.events, pgx.BinaryFormatCode
}

// encodeUUIDs encodes two keys of type uuid, whose text PostgreSQL is slow to parse. It fails if a row lacks one.
func (k *keyArrays) encodeUUIDs(rows []checkpoint.Pending) (ok bool) {
	k.ids = appendArray(k.ids[:0], pgtype.UUIDOID, len(rows))
	k.events = appendArray(k.events[:0], pgtype.UUIDOID, len(rows))
	for i := range rows {
		idText, eventText := rows[i].Row.Keys()
		id, validID := outbox.ParseEventID(idText)
		event, validEvent := outbox.ParseEventID(eventText)
		if !validID || !validEvent {
			return false
		}

		k.ids = appendUUID(k.ids, id)
		k.events = appendUUID(k.events, event)
	}
	return true
}

// encodeText encodes the keys as array literals, which works for every type.
func (k *keyArrays) encodeText(rows []checkpoint.Pending) (ids, secondaries []byte, format int16) {
	k.textIDs.Reset()
	k.secondaries.Reset()
	for i := range rows {
		id, secondary := rows[i].Row.Keys()
		k.textIDs.Add(id)
		k.secondaries.Add(secondary)
	}
	return k.textIDs.Bytes(), k.secondaries.Bytes(), pgx.TextFormatCode
}

func appendArray(dst []byte, element uint32, n int) []byte {
	for _, word := range [...]uint32{1, 0, element, uint32(n), 1} {
		dst = binary.BigEndian.AppendUint32(dst, word)
	}
	return dst
}

func appendUUID(dst []byte, value outbox.EventID) []byte {
	return append(binary.BigEndian.AppendUint32(dst, uint32(len(value))), value[:]...)
}
