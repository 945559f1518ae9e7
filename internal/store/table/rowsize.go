package table

import (
	"fmt"
	"strings"

	"github.com/jackc/pgx/v5/pgtype"
)

// shortValueBytes is the assumed length of an integer, UUID or timestamp in text form.
const shortValueBytes = 36

// RowSize collects the SQL that determines how many bytes PostgreSQL sends for a row with the alias o.
//
// The stored size of a compressed value says nothing about that, so such a value is converted to text and
// measured. For a small uncompressed one the stored size is close enough, and costs nothing.
type RowSize struct {
	stored, compressed, estimated, exact []string // of payload and headers

	others      []string
	shortValues int
}

// AddStored adds a column from which payload or headers are read. column is a quoted name.
func (s *RowSize) AddStored(column string, oid uint32) {
	size := "coalesce(pg_column_size(" + column + "), 0)"
	s.stored = append(s.stored, size)
	s.compressed = append(s.compressed, "pg_column_compression(o."+column+") is not null")
	if oid == pgtype.ByteaOID { // its text form has two characters per byte
		s.estimated = append(s.estimated, size)
	}
}

// AddText adds the expression for the text of payload or headers.
func (s *RowSize) AddText(value string) {
	s.exact = append(s.exact, "coalesce(octet_length("+value+"), 0)")
}

// AddOther adds any other column that is sent. column is a quoted name.
func (s *RowSize) AddOther(column string, oid uint32) {
	var size string
	switch oid {
	case pgtype.Int2OID, pgtype.Int4OID, pgtype.Int8OID, pgtype.UUIDOID, pgtype.TimestampOID, pgtype.TimestamptzOID:
		s.shortValues++
		return
	case pgtype.TextOID, pgtype.VarcharOID, pgtype.BPCharOID:
		size = "octet_length(o.%s)" // does not decompress
	case pgtype.ByteaOID:
		size = "2 * octet_length(o.%s)"
	default:
		size = "case when pg_column_compression(o.%[1]s) is null then pg_column_size(o.%[1]s) else octet_length(concat(o.%[1]s)) end"
	}
	s.others = append(s.others, "coalesce("+fmt.Sprintf(size, column)+", 0)")
}

// Projection returns a Projection with only the fragments that concern sizes. limit is the maximum
// combined size of payload and headers, in bytes.
func (s *RowSize) Projection(limit int) Projection {
	mayBeLarge := fmt.Sprintf("o.stored > %d", limit/MaxCompression)
	return Projection{
		Stored: sumSQL(s.stored),
		Large:  fmt.Sprintf("%s and %s > %d", mayBeLarge, sumSQL(s.exact), limit),
		size: fmt.Sprintf("case when %s then %s else %s end", strings.Join(append([]string{mayBeLarge}, s.compressed...), " or "),
			sumSQL(s.exact), sumSQL(append([]string{"o.stored"}, s.estimated...))),
		otherSize:   sumSQL(append([]string{fmt.Sprint(s.shortValues * shortValueBytes)}, s.others...)),
		largeBySize: fmt.Sprintf("%s and o.walrelay_size > %d", mayBeLarge, limit),
	}
}

func sumSQL(terms []string) string {
	if len(terms) == 0 {
		return "0"
	}
	return strings.Join(terms, " + ")
}

// BatchSQL returns the FROM items o and l for List, with the first rows of a query, up to the one with
// which their size reaches the SQL expression bytes. The query selects Names, and Stored as stored, and is
// sorted by order, which refers to its result as o. l.filled is true for a last row that reaches the limit.
//
// A large row is sent without its payload. It counts with its stored size, which bounds the work of measuring it.
//
// PostgreSQL evaluates a WITH query only as far as it is read, and the subquery in LIMIT stops reading at
// that last row. A condition on the running total would instead decompress every row of the query.
// OFFSET 0 keeps the size from being computed twice.
func (p Projection) BatchSQL(query, order, bytes string) string {
	return fmt.Sprintf(`(
			with sized as materialized (
				select o.*, row_number() over w as walrelay_number,
					sum(case when %[6]s then o.stored else o.walrelay_size end + %[4]s) over w as walrelay_total
				from (select o.*, %[3]s as walrelay_size from (%[1]s) o offset 0) o
				window w as (order by %[2]s rows unbounded preceding)
			)
			select * from sized limit (select walrelay_number from sized where walrelay_total >= %[5]s limit 1)
		) o cross join lateral (select %[6]s as large, o.walrelay_total >= %[5]s as filled) l`,
		query, order, p.size, p.otherSize, bytes, p.largeBySize)
}
