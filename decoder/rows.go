package decoder

import (
	"bytes"
	"fmt"
	"time"

	"github.com/jackc/pgx/v5/pgtype"

	"walrelay/outbox"
)

// Rows converts query results to events by the same rules as streamed inserts, which use the same
// text format. It is not safe for concurrent use.
type Rows struct {
	d       *Decoder
	columns []Column
	bytea   []byte // More.ByteaPrefix
}

// NewRows returns a decoder for a table with these columns, or a *ShapeError if they do not match
// the column mapping.
func NewRows(table outbox.Table, cols outbox.Columns, columns []Column, more More) (*Rows, error) {
	d := New(table, cols, 0)
	// Omit more.Open, the conditions for a pending row: the query's WHERE clause applies them.
	d.Read(More{Columns: more.Columns, ID: more.ID, SecondaryKey: more.SecondaryKey, Definitions: more.Definitions})
	d.columns[colPublishedAt] = None
	d.queried = true

	all := d.describe(1, columns)
	var needed []Column
	for i, slot := range all.slots {
		if slot >= 0 {
			needed = append(needed, columns[i])
		}
	}

	d.relation = d.describe(1, needed)
	d.row = make([]field, d.relation.width)
	if d.relation.shapeErr != nil {
		return nil, d.relation.shapeErr
	}

	return &Rows{d: d, columns: needed, bytea: []byte(more.ByteaPrefix)}, nil
}

// In sets the time zone of timestamp without time zone values. The default is UTC.
func (r *Rows) In(zone *time.Location) { r.d.In(zone) }

// Columns returns the columns that Row expects, in order. They exclude published_at.
func (r *Rows) Columns() []Column { return r.columns }

// Row converts one row to an event. Values are in text format, or nil for NULL; bytea values are
// decoded in place. The event aliases them and is valid until the next call. If large is set, the
// payload and headers are ignored.
//
// After a *RowError the event holds the columns that could be decoded.
func (r *Rows) Row(values [][]byte, large bool) (*outbox.Event, error) {
	if len(values) != len(r.columns) {
		return nil, fmt.Errorf("the row has %d columns, expected %d", len(values), len(r.columns))
	}

	size := 0
	byteaPayload := false
	for i, slot := range r.d.relation.slots {
		size += len(values[i])
		if slot < 0 {
			continue
		}

		f := field{form: formText, data: values[i]}
		if values[i] == nil {
			f.form = formNull
			if large && (slot == r.d.relation.mapped[colPayload].slot || slot == r.d.relation.mapped[colHeaders].slot) {
				f.form = formDropped
			}
		}

		if len(r.bytea) > 0 && bytes.HasPrefix(f.data, r.bytea) {
			data, err := unhex(f.data[len(r.bytea):])
			if err != nil {
				return nil, fmt.Errorf("column %q %w", r.columns[i].Name, err)
			}
			f.data = data
			byteaPayload = byteaPayload || slot == r.d.relation.mapped[colPayload].slot
		}

		r.d.row[slot] = f
	}

	err := r.d.decodeRow(size, large)
	if byteaPayload {
		r.d.event.PayloadType = pgtype.ByteaOID
	}

	return &r.d.event, err
}
