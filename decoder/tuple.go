package decoder

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"slices"
	"time"

	"github.com/jackc/pgx/v5/pgtype"

	"walrelay/outbox"
)

// field is one undecoded column value.
type field struct {
	form byte // one of the form constants
	data []byte
}

// The column formats of TupleData. The last two are not part of the protocol.
const (
	formNull    = 'n'
	formUnsent  = 'u' // an unchanged TOAST value
	formText    = 't'
	formDropped = 0 // discarded from an oversized row, or not extractable from invalid JSON
	formBytes   = 1 // a bytea that has been decoded in place
)

// keepLimit is the size of the largest value retained from an oversized row. Ids and types are much
// shorter.
const keepLimit = 1 << 10

// insertHeader is the length of an Insert's kind, relation id, 'N' marker and column count.
const insertHeader = 8

// decodeInsert extracts the mapped columns and builds the event.
func (d *Decoder) decodeInsert(msg []byte) error {
	if len(msg) < insertHeader {
		return malformed(KindInsert, len(msg), "the header is truncated")
	}

	if ours, err := d.decodeInsertHeader(msg); !ours {
		return err
	}

	large := d.rowLimit > 0 && len(msg) > d.rowLimit
	off := insertHeader
	for _, slot := range d.relation.slots {
		if off >= len(msg) {
			return malformed(KindInsert, off, missingColumns)
		}

		f := field{form: msg[off]}
		off++

		switch f.form {
		case formNull, formUnsent:
		case formText:
			if len(msg)-off < 4 {
				return malformed(KindInsert, off, cutLength)
			}

			n := binary.BigEndian.Uint32(msg[off:])
			off += 4
			if uint64(n) > uint64(len(msg)-off) {
				return malformed(KindInsert, off, cutColumn)
			}

			end := off + int(n)
			f.data = msg[off:end:end]
			off = end
		default:
			return unknownForm(off-1, f.form)
		}

		if slot < 0 {
			continue
		}
		if large && len(f.data) > keepLimit {
			f = field{form: formDropped}
		}
		d.row[slot] = f
	}

	if off != len(msg) {
		return malformed(KindInsert, off, trailingBytes)
	}

	d.tuple = msg[insertHeader:]
	return d.decodeRow(len(msg), large)
}

// decodeInsertHeader reports whether the row belongs to the outbox. An unknown relation id is an
// error, because skipping the row could lose an event.
func (d *Decoder) decodeInsertHeader(head []byte) (ours bool, err error) {
	id := binary.BigEndian.Uint32(head[1:])
	if head[5] != 'N' {
		return false, malformed(KindInsert, 5, "no new tuple")
	}

	if !d.relation.is(id) {
		if id == d.other && id != 0 {
			return false, nil
		}
		if _, ok := d.others[id]; !ok {
			return false, malformed(KindInsert, 1, fmt.Sprintf("relation %d has not been described", id))
		}
		d.other = id
		return false, nil
	}

	if d.relation.shapeErr != nil {
		return false, d.relation.shapeErr
	}

	if n := int(binary.BigEndian.Uint16(head[6:])); n != len(d.relation.slots) {
		return false, malformed(KindInsert, 6, fmt.Sprintf("got %d columns, but the relation has %d", n, len(d.relation.slots)))
	}

	return true, nil
}

// Descriptions of malformed tuples.
const (
	missingColumns = "columns are missing"
	cutLength      = "the length of a column is truncated"
	cutColumn      = "a column is truncated"
)

func unknownForm(offset int, form byte) error {
	return malformed(KindInsert, offset, fmt.Sprintf("unknown column format %q", form))
}

// decodeRow builds the event from d.row. It continues after an undecodable column, so that the
// error and the event identify the row as fully as possible.
func (d *Decoder) decodeRow(size int, large bool) error {
	d.insert = true
	d.rowErr = nil
	if shape := d.relation.rowShapeErr; shape != nil {
		d.failed(shape.Column, shape)
	}

	d.event = outbox.Event{Size: size, Definitions: d.relation.definitions, Zone: d.zone, KeyUnread: d.relation.lacksKey}
	ev := &d.event
	d.jsonBuf = d.jsonBuf[:0]

	if d.relation.integerID {
		ev.RowID = d.integer(colID)
	}

	if d.relation.mapped[colEventID].typ == typeUUID {
		ev.ID = d.uuid(colEventID)
	} else {
		ev.IDText = d.text(colEventID)
		ev.ID, _ = outbox.ParseEventID(ev.IDText)
	}

	if d.relation.keys != nil {
		ev.Ref = d.rowRef()
	}

	ev.Topic = d.text(colTopic) // first, because it decides whether the next three may be NULL
	ev.AggregateType = d.text(colAggregateType)
	ev.AggregateID = d.text(colAggregateID)
	ev.EventType = d.text(colEventType)
	ev.PartitionKey = d.partitionKey()
	ev.CreatedAt = d.timestamp(colCreatedAt)
	ev.Published = d.published()
	ev.PayloadType = d.relation.mapped[colPayload].oid

	if !large {
		ev.Headers = d.document(colHeaders)
		ev.Payload = d.document(colPayload)
	}
	if d.relation.extra != nil {
		ev.Columns = d.extra()
	}
	if d.rowErr != nil {
		return &RowError{RowID: ev.RowID, EventID: ev.ID, Column: d.errColumn, Err: d.rowErr}
	}

	return nil
}

// extra decodes the additional columns that the router requested (More.Columns).
func (d *Decoder) extra() []outbox.Value {
	d.values = d.values[:0]
	for i := range d.relation.extra {
		at := &d.relation.extra[i]
		v := outbox.Value{Type: at.oid}
		f := field{form: formNull}
		if at.slot >= 0 {
			f = d.row[at.slot]
		}

		switch {
		case f.form != formText && f.form != formBytes:
		case at.path != nil:
			f, t := d.jsonField(at, f, false)
			v.Text = f.data
			v.Type = pgtype.JSONOID
			if t == typeText {
				v.Type = pgtype.TextOID
			}
		default:
			v.Text = f.printed()
		}

		d.values = append(d.values, v)
	}
	return d.values
}

// published reports whether the row's status or published_at column shows that it is not pending.
func (d *Decoder) published() bool {
	if len(d.relation.pending) == 0 {
		_, present := d.value(colPublishedAt)
		return present
	}

	for i := range d.relation.pending {
		at := &d.relation.pending[i]
		f := d.row[at.slot]
		matches := func(value []byte) bool { return (f.form == formNull) == (value == nil) && bytes.Equal(f.data, value) }
		if !slices.ContainsFunc(d.more.Open[i].Values, matches) {
			return true
		}
	}

	return false
}

// HasZeroPublishedAt reports whether the published_at of the last insert precedes the year 2, as the zero time of Go
// and .NET does in any time zone. That includes -infinity.
func (d *Decoder) HasZeroPublishedAt() bool {
	at := &d.relation.mapped[colPublishedAt]
	if !d.insert || at.slot < 0 {
		return false
	}

	text := d.row[at.slot].data
	return string(text) == "-infinity" || bytes.HasPrefix(text, []byte("0001-")) || bytes.HasSuffix(text, []byte(" BC"))
}

// StoredTimes returns the published_at and created_at of the last insert, and whether it has a published_at. It reads a
// timestamp without a time zone as UTC. A value that is missing or infinite yields the zero time.
func (d *Decoder) StoredTimes() (published, created time.Time, ok bool) {
	published, ok = d.storedTime(colPublishedAt)
	created, _ = d.storedTime(colCreatedAt)
	return published, created, ok
}

func (d *Decoder) storedTime(r mapping) (time.Time, bool) {
	at := &d.relation.mapped[r]
	if !d.insert || at.slot < 0 {
		return time.Time{}, false
	}

	zone := time.UTC
	if at.typ == typeTimestamptz {
		zone = nil
	}

	t, err := parseTimestamp(d.row[at.slot].data, zone) // fails for NULL
	return t, err == nil
}

// rowRef builds Event.Ref: the row's key columns in text format, separated by NUL.
func (d *Decoder) rowRef() []byte {
	d.ref = d.ref[:0]
	for i := range d.relation.keys {
		at := &d.relation.keys[i]
		f := d.row[at.slot]
		switch f.form {
		case formNull:
			d.failed(at.name, errNull)
		case formDropped:
			d.failed(at.name, errTooLong)
		}

		if i > 0 {
			d.ref = append(d.ref, 0)
		}
		d.ref = append(d.ref, f.printed()...)
	}
	return d.ref
}
