package checkpoint

import (
	"encoding/binary"
	"errors"
	"fmt"
	"slices"

	"github.com/jackc/pglogrepl"

	"walrelay/outbox"
)

// Record is the exactly-once checkpoint record. It is written to Kafka in the same transaction as
// the events that it covers. An event is in Kafka if and only if it precedes Position or the record
// lists its row.
type Record struct {
	Timeline int32  // timeline of Position; 0 if nothing was streamed
	Source   uint32 // hash of publication and table, on which the ordinals in Position depend
	Position Point

	// Unsettled lists polled rows that are published but may not be settled. Tokens are not stored.
	// It also inherits rows of Ahead, which keep their XID.
	Unsettled []Pending

	// Ahead lists published rows after Position, settled or not. The stream will deliver them
	// again. Up to 0.8.0, it could include a row that had only a dead letter when the stream replayed it.
	Ahead []Pending

	// Server is not a row: it encodes the start time, in Unix microseconds, of the PostgreSQL
	// server from which Position was read. It is used if walrelay_state does not store the
	// position. Earlier versions stored the last dead-lettered row here.
	Server Row
}

// Point is a stream position in the checkpoint record. All rows before it are published and
// settled.
type Point struct {
	End  pglogrepl.LSN // every transaction whose commit record begins before it is published
	XID  uint32        // transaction that ends at End; only earlier versions set it
	Part Part          // the partly published transaction after End
}

// Part is the published prefix of a transaction. The zero value means none.
type Part struct {
	XID   uint32
	Final pglogrepl.LSN // final LSN of the Begin message
	Rows  uint32        // number of Insert messages, including skipped ones
}

// SetPosition sets Position from a stream position.
func (r *Record) SetPosition(at outbox.Position) {
	r.Position = Point{End: at.LSN}
	if at.Ordinal > 0 {
		r.Position.Part = Part{Final: at.LSN, Rows: at.Ordinal}
	}
}

// StreamPosition converts Position to a stream position.
func (r *Record) StreamPosition() outbox.Position {
	if p := r.Position; p.Part.Rows > 0 && p.Part.Final >= p.End {
		return outbox.Position{LSN: p.Part.Final, Ordinal: p.Part.Rows}
	}
	return outbox.Position{LSN: r.Position.End}
}

// The first byte of a record is its format version. An unknown version is an error, because
// ignoring the record would cause duplicates.
const (
	versionCompact = 1 // rows are keyed by an integer and a uuid
	versionText    = 2 // rows have text keys; see recordtext.go
)

// minRowSize is the smallest encoded row: two one-byte deltas and the event id.
const minRowSize = 2 + len(outbox.EventID{})

// Append appends the encoded record to dst. Numbers are varints. Transaction ids and row ids are
// delta-encoded, because those of consecutive rows are close.
func (r Record) Append(dst []byte) []byte {
	hasText := func(p Pending) bool { return p.Row.Text != "" }
	texts := slices.ContainsFunc(r.Unsettled, hasText) || slices.ContainsFunc(r.Ahead, hasText)

	if texts {
		dst = append(dst, versionText)
	} else {
		dst = append(dst, versionCompact)
	}

	dst = binary.AppendUvarint(dst, uint64(uint32(r.Timeline)))
	dst = binary.BigEndian.AppendUint32(dst, r.Source)

	p := r.Position
	for _, n := range []uint64{uint64(p.End), uint64(p.XID), uint64(p.Part.XID), uint64(p.Part.Final), uint64(p.Part.Rows)} {
		dst = binary.AppendUvarint(dst, n)
	}

	if texts {
		dst = appendRow(dst, generationsOf(r).pack(r.Server))
		dst = appendTextRows(dst, nil) // an unused list
		return appendTextRows(appendTextRows(dst, r.Unsettled), r.Ahead)
	}

	dst = appendRow(appendRow(dst, r.Server), Row{}) // the second row is unused
	return appendRows(appendRows(dst, r.Unsettled), r.Ahead)
}

func appendRow(dst []byte, r Row) []byte {
	return append(binary.AppendVarint(dst, r.RowID), r.EventID[:]...)
}

func appendRows(dst []byte, rows []Pending) []byte {
	dst = binary.AppendUvarint(dst, uint64(len(rows)))
	var last Pending
	for _, r := range rows {
		dst = binary.AppendVarint(dst, int64(int32(r.XID-last.XID)))
		dst = binary.AppendVarint(dst, r.Row.RowID-last.Row.RowID)
		dst = append(dst, r.Row.EventID[:]...)
		last = r
	}
	return dst
}

var errCorruptRecord = errors.New("the record is truncated or has trailing data")

// ParseRecord decodes a checkpoint record.
func ParseRecord(b []byte) (Record, error) {
	var s Record
	if len(b) == 0 || b[0] != versionCompact && b[0] != versionText {
		return s, fmt.Errorf("the record has format version %x, but this walrelay reads versions up to %d: run the release that wrote it, or a later one",
			b[:min(len(b), 1)], versionText)
	}

	r := reader{b: b[1:]}
	s.Timeline = int32(r.uvarint(32))
	s.Source = r.uint32()

	p := &s.Position
	p.End = pglogrepl.LSN(r.uvarint(64))
	p.XID = uint32(r.uvarint(32))
	p.Part = Part{XID: uint32(r.uvarint(32)), Final: pglogrepl.LSN(r.uvarint(64)), Rows: uint32(r.uvarint(32))}

	s.Server = Row{RowID: r.varint(), EventID: r.eventID()}
	if b[0] == versionText {
		var g listGenerations
		g, s.Server = unpackGenerations(s.Server)
		r.textRows() // unused, but not empty in stored records
		s.Unsettled = g.unsettled.assign(r.textRows())
		s.Ahead = g.ahead.assign(r.textRows())
	} else {
		r.varint() // an unused row
		r.eventID()
		s.Unsettled = r.rows()
		s.Ahead = r.rows()
	}

	if r.bad || len(r.b) > 0 {
		return Record{}, errCorruptRecord
	}

	return s, nil
}

// reader consumes values from b. After the first failure, bad is set and all reads return zero.
type reader struct {
	b   []byte
	bad bool
}

func (r *reader) uvarint(bits int) uint64 {
	v, n := binary.Uvarint(r.b)
	r.bad = r.bad || n <= 0 || bits < 64 && v>>bits != 0
	if r.bad {
		return 0
	}

	r.b = r.b[n:]
	return v
}

func (r *reader) varint() int64 {
	v, n := binary.Varint(r.b)
	r.bad = r.bad || n <= 0
	if r.bad {
		return 0
	}

	r.b = r.b[n:]
	return v
}

func (r *reader) rows() []Pending {
	n := r.uvarint(32)
	r.bad = r.bad || n > uint64(len(r.b)/minRowSize)
	if r.bad || n == 0 {
		return nil
	}

	rows := make([]Pending, n)
	var last Pending
	for i := range rows {
		last.XID += uint32(r.varint())
		last.Row.RowID += r.varint()
		last.Row.EventID = r.eventID()
		rows[i] = last
	}

	return rows
}

func (r *reader) eventID() (id outbox.EventID) {
	r.bad = r.bad || len(r.b) < len(id)
	if !r.bad {
		r.b = r.b[copy(id[:], r.b):]
	}
	return id
}

func (r *reader) uint32() uint32 {
	r.bad = r.bad || len(r.b) < 4
	if r.bad {
		return 0
	}

	v := binary.BigEndian.Uint32(r.b)
	r.b = r.b[4:]
	return v
}

// AddRecovered adds rows that an earlier session published but did not settle, and that this
// session's stream will skip. Confirmable does not advance until they are settled. Call it before
// the first Open.
func (t *Tracker) AddRecovered(rows []Pending) error {
	for i, r := range rows {
		if i == 0 || r.XID != rows[i-1].XID {
			if i > 0 {
				if err := t.Close(0); err != nil {
					return err
				}
			}
			if err := t.Open(r.XID, 0); err != nil {
				return err
			}
		}

		t.source.key = r.Key
		t.AddResolved(r.Row)
	}

	if len(rows) == 0 {
		return nil
	}

	return t.Close(0)
}
