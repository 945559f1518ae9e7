package pgfake

import (
	"cmp"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/jackc/pgx/v5/pgtype"

	"walrelay/outbox"
)

// Keys is the type of the outbox's primary key. Internally, every row also has a number.
type Keys uint8

const (
	BigInt  Keys = iota // with a separate event_id
	Integer             // with a separate event_id
	UUID                // also serves as the event id
	Text                // needs quoting; with a separate event_id
)

// numbered reports whether rows are polled in id order instead of by created_at.
func (k Keys) numbered() bool { return k == BigInt || k == Integer }

// array returns the OID of an array of ids.
func (k Keys) array() uint32 {
	switch k {
	case UUID:
		return pgtype.UUIDArrayOID
	case Text:
		return pgtype.TextArrayOID
	}
	return pgtype.Int8ArrayOID
}

func (k Keys) columns() []tableColumn {
	id := tableColumn{"id", map[Keys]uint32{BigInt: pgtype.Int8OID, Integer: pgtype.Int4OID, UUID: pgtype.UUIDOID, Text: pgtype.TextOID}[k], true}
	if k == UUID {
		return []tableColumn{id}
	}
	return []tableColumn{id, {"event_id", pgtype.UUIDOID, false}}
}

// Values of the optional status column, for OUTBOX_PENDING and OUTBOX_PUBLISHED.
const (
	Pending = "NEW"
	Sent    = "SENT"
)

// rowText formats a row number as a text primary key that needs quoting.
const rowText = `row "%d", it's`

// id is the row's id as the server prints it.
func (r *row) id() string { return r.keys.ID(&r.Row) }

// ID returns the primary key of an inserted row as the server prints it.
func (k Keys) ID(r *Row) string {
	switch k {
	case UUID:
		return r.EventID.String()
	case Text:
		if !r.Message {
			return fmt.Sprintf(rowText, r.ID)
		}
	}
	return fmt.Sprint(r.ID)
}

// number returns the internal number for a row id, or -1.
func (s *Server) number(id string) int64 {
	switch s.cfg.Keys {
	case UUID:
		event, ok := outbox.ParseEventID(id)
		if known, had := s.numbers.Load(event); ok && had {
			return known.(int64)
		}
		return -1
	case Text:
		prefix, suffix, _ := strings.Cut(rowText, "%d")
		id = strings.TrimSuffix(strings.TrimPrefix(id, prefix), suffix)
	}

	n, err := strconv.ParseInt(id, 10, 64)
	if err != nil {
		return -1
	}
	return n
}

// RowOf returns the state of an event's row.
func (s *Server) RowOf(event outbox.EventID) (RowState, bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, r := range s.table.rows {
		if r.EventID == event {
			return r.state(), true
		}
	}
	return RowState{}, false
}

// numbersOf decodes an array of row ids into internal numbers.
func (c *Call) numbersOf(arg int) ([]int64, error) {
	var texts []string
	switch c.oids[arg] {
	case pgtype.Int8ArrayOID:
		var ids []int64
		err := c.Conn.types.Scan(c.oids[arg], c.formats[arg], c.args[arg], &ids)
		return ids, err
	case pgtype.UUIDArrayOID:
		var uuids [][16]byte
		if err := c.Conn.types.Scan(c.oids[arg], c.formats[arg], c.args[arg], &uuids); err != nil {
			return nil, err
		}
		for _, u := range uuids {
			texts = append(texts, outbox.EventID(u).String())
		}
	default:
		if err := c.Conn.types.Scan(c.oids[arg], c.formats[arg], c.args[arg], &texts); err != nil {
			return nil, err
		}
	}

	ids := make([]int64, len(texts))
	for i, text := range texts {
		ids[i] = c.Conn.s.number(text)
	}
	return ids, nil
}

// before compares rows in polling order: by integer id, or else by transaction start, command id
// and physical position.
func before(a, b *row) int {
	if a.keys.numbered() {
		return cmp.Compare(a.ID, b.ID)
	}
	return cmp.Or(a.CreatedAt.Compare(b.CreatedAt), cmp.Compare(a.command, b.command), cmp.Compare(a.lsn, b.lsn))
}

var notNull = []string{"id", "event_id", "aggregate_type", "aggregate_id", "event_type", "created_at", "status"}

// definitionsInfo returns the column definitions that the debezium format needs. None has a default.
func (s *Server) definitionsInfo(*Call) ([][]any, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	var rows [][]any
	for _, c := range s.table.shape.columns {
		rows = append(rows, []any{c.name, c.oid, int32(-1), slices.Contains(notNull, c.name), "", []string{}})
	}
	return rows, nil
}

// typesInfo returns the SQL types of the table's columns.
func (s *Server) typesInfo(*Call) ([][]any, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	names := map[uint32]string{pgtype.Int8OID: "bigint", pgtype.Int4OID: "integer", pgtype.UUIDOID: "uuid", pgtype.TextOID: "text",
		pgtype.JSONBOID: "jsonb", pgtype.TimestamptzOID: "timestamp with time zone"}
	var rows [][]any
	for _, c := range s.table.shape.columns {
		rows = append(rows, []any{c.name, names[c.oid], slices.Contains(notNull, c.name), "", ""})
	}
	return rows, nil
}

// valueInfo echoes a literal that is cast to text.
func valueInfo(c *Call) ([][]any, error) {
	sql := bare(c.SQL)
	at := strings.IndexByte(sql, '\'')
	if at < 0 || !strings.HasSuffix(sql, "::text") {
		return nil, &Error{Code: "42601", Message: "pgfake cannot read this value: " + c.SQL}
	}
	return [][]any{{strings.ReplaceAll(strings.TrimSuffix(sql[at+1:], "'::text"), "''", "'")}}, nil
}
