package table

import (
	"fmt"
	"strings"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgtype"

	"walrelay/decoder"
	"walrelay/outbox"
)

// maxCompression is the highest ratio that TOAST compression achieves (lz4). A value stored in less
// than limit/maxCompression bytes cannot exceed the limit, so checking its size needs no
// decompression.
const maxCompression = 255

// Projection holds SQL fragments that select whole rows, but return NULL for an oversized payload
// and headers. They fit together like this:
//
//	SELECT <List> FROM (SELECT <Names>, <Stored> AS stored FROM …) o,
//	LATERAL (SELECT <Large> AS large) l
//
// A query for many rows uses BatchSQL as its FROM clause instead.
type Projection struct {
	Names  string
	Stored string // stored size of payload and headers, computed without detoasting
	List   string
	Large  string
	Small  []string // the elements of List for a large row

	// For BatchSQL.
	size      string // estimate of the bytes that are sent for a row
	converted string // select list that converts payload and headers to text once, for both Large and List
}

// NewProjection returns the projection of the columns. limit is the maximum combined size of
// payload and headers, in bytes.
func NewProjection(outbox outbox.Columns, columns []decoder.Column, limit int) Projection {
	var names, list, small, converted []string
	var size RowSize
	payload, _ := decoder.Locate(columns, outbox.Payload)
	headers, _ := decoder.Locate(columns, outbox.Headers)
	for i, c := range columns {
		name := pgx.Identifier{c.Name}.Sanitize()
		names = append(names, name)

		if i != payload && i != headers {
			list = append(list, "o."+name)
			small = append(small, "o."+name)
			converted = append(converted, name)
			size.AddOther(name, c.TypeOID)
			continue
		}

		switch c.TypeOID {
		case pgtype.JSONBOID, pgtype.JSONOID, pgtype.ByteaOID:
			// concat calls the type's output function, as the stream does. A cast could call a function of the application.
			converted = append(converted, fmt.Sprintf("case when %[1]s is not null then concat(%[1]s) end as %[1]s", name))
		default:
			converted = append(converted, name)
		}

		size.AddStored(name, c.TypeOID)
		size.AddText("o." + name + "::text")
		list = append(list, fmt.Sprintf("case when l.large then null else o.%s end", name))
		small = append(small, "null")
	}

	p := size.Projection(limit)
	p.Names = strings.Join(names, ", ")
	p.List = strings.Join(list, ", ")
	p.Small = small
	p.converted = strings.Join(converted, ", ") + ", stored, walrelay_number, walrelay_filled"
	return p
}

// With returns a Projection whose BatchSQL also passes on these columns of its query.
func (p Projection) With(columns string) Projection {
	p.converted += ", " + columns
	return p
}
