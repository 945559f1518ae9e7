package table

import (
	"fmt"
	"strings"

	"github.com/jackc/pgx/v5"

	"walrelay/decoder"
	"walrelay/outbox"
)

// MaxCompression is the highest ratio that TOAST compression achieves (lz4). A value stored in less
// than limit/MaxCompression bytes cannot exceed the limit, so checking its size needs no
// decompression.
const MaxCompression = 255

// Projection holds SQL fragments that select whole rows, but return NULL for an oversized payload
// and headers. They fit together like this:
//
//	SELECT <List> FROM (SELECT <Names>, <Stored> AS stored FROM …) o,
//	LATERAL (SELECT <Large> AS large) l
type Projection struct {
	Names  string
	Stored string // stored size of payload and headers, computed without detoasting
	List   string
	Large  string
	Small  []string // the elements of List for a large row
}

// NewProjection returns the projection of the columns. limit is the maximum combined size of
// payload and headers, in bytes.
func NewProjection(outbox outbox.Columns, columns []decoder.Column, limit int) Projection {
	var names, list, small, stored, sizes []string
	payload, _ := decoder.Locate(columns, outbox.Payload)
	headers, _ := decoder.Locate(columns, outbox.Headers)
	for i, c := range columns {
		name := pgx.Identifier{c.Name}.Sanitize()
		names = append(names, name)
		if i != payload && i != headers {
			list, small = append(list, "o."+name), append(small, "o."+name)
			continue
		}
		stored = append(stored, fmt.Sprintf("coalesce(pg_column_size(%s), 0)", name))
		sizes = append(sizes, fmt.Sprintf("coalesce(octet_length(o.%s::text), 0)", name))
		list = append(list, fmt.Sprintf("case when l.large then null else o.%s end", name))
		small = append(small, "null")
	}
	return Projection{
		Names: strings.Join(names, ", "), Stored: strings.Join(stored, " + "), List: strings.Join(list, ", "), Small: small,
		Large: fmt.Sprintf("o.stored > %d and %s > %d", limit/MaxCompression, strings.Join(sizes, " + "), limit),
	}
}
