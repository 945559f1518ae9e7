package table

import (
	"cmp"
	"fmt"
	"strings"

	"github.com/jackc/pgx/v5/pgtype"
)

// shortValueBytes is the assumed length of an integer, UUID or timestamp in text form.
const shortValueBytes = 36

// RowSize collects the SQL that determines how many bytes PostgreSQL sends for a row with the alias o.
//
// Converting a value to text costs far more than reading it, so a batch is sized by estimates. The stored
// size of a compressed value says nothing about its text, so such a value is decompressed first.
type RowSize struct {
	stored, estimated, exact []string // of payload and headers

	others      []string // estimates for the other columns, except the short ones
	shortValues int
}

// AddStored adds a column from which payload or headers are read. column is a quoted name.
func (s *RowSize) AddStored(column string, oid uint32) {
	s.stored = append(s.stored, "coalesce(pg_column_size("+column+"), 0)")
	s.estimated = s.appendEstimate(s.estimated, column, oid)
}

// AddText adds the expression for the text of payload or headers.
func (s *RowSize) AddText(value string) {
	s.exact = append(s.exact, "coalesce(octet_length("+value+"), 0)")
}

// AddOther adds any other column that is sent. column is a quoted name.
func (s *RowSize) AddOther(column string, oid uint32) {
	s.others = s.appendEstimate(s.others, column, oid)
}

// appendEstimate appends the expression for a column's size. A short value is only counted.
func (s *RowSize) appendEstimate(terms []string, column string, oid uint32) []string {
	const ifCompressed = "case when pg_column_compression(o.%[1]s) is null then pg_column_size(o.%[1]s) else "
	var size string
	switch oid {
	case pgtype.Int2OID, pgtype.Int4OID, pgtype.Int8OID, pgtype.UUIDOID, pgtype.TimestampOID, pgtype.TimestamptzOID:
		s.shortValues++
		return terms
	case pgtype.TextOID, pgtype.VarcharOID, pgtype.BPCharOID:
		size = "octet_length(o.%s)" // does not decompress
	case pgtype.ByteaOID:
		size = "2 * octet_length(o.%s)"
	case pgtype.JSONBOID:
		size = ifCompressed + "pg_column_size(o.%[1]s #> '{}') end" // the empty path returns the decompressed value
	default:
		size = ifCompressed + "octet_length(concat(o.%[1]s)) end"
	}
	return append(terms, "coalesce("+fmt.Sprintf(size, column)+", 0)")
}

// Projection returns a Projection with only the fragments that concern sizes. limit is the maximum
// combined size of payload and headers, in bytes.
func (s *RowSize) Projection(limit int) Projection {
	large := fmt.Sprintf("o.stored > %d and %s > %d", limit/maxCompression, sumSQL(s.exact), limit)
	// Unlike CASE, NULLIF computes an estimate below the limit only once.
	size := fmt.Sprintf("coalesce(nullif(least(%[1]s, %[2]d), %[2]d), case when %[3]s then o.stored else %[2]d end)", sumSQL(s.estimated), limit, large)
	return Projection{
		Stored:    sumSQL(s.stored),
		Large:     large,
		size:      sumSQL(append([]string{fmt.Sprintf("%d::bigint", s.shortValues*shortValueBytes), size}, s.others...)),
		converted: "*",
	}
}

func sumSQL(terms []string) string {
	return cmp.Or(strings.Join(terms, " + "), "0")
}

// BatchSQL returns the FROM items o and l for List, with the first rows of a query, up to the one with
// which their size reaches the SQL expression bytes. The query selects Names, and Stored as stored, and is
// sorted by order, which refers to its result as o. o.walrelay_number counts the rows from 1, and l.filled
// is true for a last row that reaches the limit.
//
// A large row is sent without its payload. It counts with its stored size, which bounds the work of measuring it.
// With its full size it would fill every batch while it waits for its topic, and so stop the other topics.
//
// PostgreSQL evaluates a WITH query only as far as it is read, and the subquery in LIMIT stops reading at
// that last row. A condition on the running total would instead decompress every row of the query. So would
// a subquery between the query and the window, which hides the order from the planner and causes a sort.
//
// Values become text only after the WITH query, whose rows would otherwise exceed work_mem. OFFSET 0 keeps
// Large from being computed for each reference.
func (p Projection) BatchSQL(query, order, bytes string) string {
	return fmt.Sprintf(`(
			with sized as materialized (
				select o.*, row_number() over w as walrelay_number, sum(%[3]s) over w >= %[4]s::bigint as walrelay_filled
				from (%[1]s) o
				window w as (order by %[2]s rows unbounded preceding)
			)
			select o.*, %[6]s as walrelay_large
			from (select %[5]s from sized limit (select walrelay_number from sized where walrelay_filled limit 1)) o offset 0
		) o cross join lateral (select o.walrelay_large as large, o.walrelay_filled as filled) l`,
		query, order, p.size, bytes, p.converted, p.Large)
}
