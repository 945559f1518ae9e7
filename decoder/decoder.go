// Package decoder converts pgoutput messages (protocol version 1, text or binary tuples) to outbox
// events. See "Logical Replication Message Formats" in the PostgreSQL manual.
//
// The package does no I/O other than reading from the argument of DecodeLarge. It does not panic on
// any input, and decoding a typical row does not allocate.
//
// LSNs come from Begin and Commit messages. Those in the XLogData header are 0 for Relation and
// Type messages, and for a Begin that is followed by an Origin.
//
// Its exports serve the relay itself. None is meant for outside programs.
package decoder

import (
	"bytes"
	"encoding/binary"
	"time"

	"github.com/jackc/pglogrepl"

	"walrelay/outbox"
)

// Begin is the first message of a transaction.
type Begin struct {
	FinalLSN   pglogrepl.LSN // start of the commit record: equal to Commit.CommitLSN
	CommitTime time.Time     // UTC, microseconds
	XID        uint32        // the top-level transaction, without its epoch
}

// Commit is the last message of a transaction. Only its EndLSN may be confirmed to the server.
type Commit struct {
	CommitLSN  pglogrepl.LSN // start of the commit record
	EndLSN     pglogrepl.LSN // end of the commit record
	CommitTime time.Time     // UTC, microseconds
}

// Decoder decodes one replication session and caches its Relation and Type messages. It is not safe
// for concurrent use.
//
// The results of Decode and DecodeLarge are valid until the next call of either. An Event's slices
// alias the message or an internal buffer. The caller may reuse the message once it has finished
// with the event.
type Decoder struct {
	queried bool // rows come from a query, not from a stream

	table    outbox.Table
	columns  [colCount]string
	expected [colCount]bool // the mapped column currently exists; see Expect
	zone     *time.Location // for timestamp without time zone
	rowLimit int

	relation relation            // the outbox; its id is 0 before its first Relation message
	others   map[uint32]struct{} // ids of the other relations in this stream
	other    uint32              // the most recently used of others, to avoid a map lookup
	types    map[uint32]string   // base type names of domains, by OID

	more    More
	renamed renamedTable
	current []Column // the table's current columns; if nil, an incompatible Relation is an error

	messages *messageDecoder // nil unless ReadMessages was called

	kind      Kind // of the last message
	begin     Begin
	commit    Commit
	truncated bool
	insert    bool // the last message was an insert into the table: event is valid
	event     outbox.Event

	row       []field     // the used columns of the current row; see relation.slots
	tuple     []byte      // raw TupleData; nil after DecodeLarge
	rowErr    error       // the row's first decoding error
	errColumn string      // the column that caused rowErr
	keyBytes  []byte      // buffer for a partition key of type bytea
	texts     [3][36]byte // buffers for the text format of binary keys
	jsonBuf   []byte      // buffer for strings extracted from JSON columns
	values    []outbox.Value
	ref       []byte
	large     largeReader
}

// relation is the column mapping derived from the outbox's latest Relation message. A column may be
// mapped to several fields. It does not alias the message.
type relation struct {
	definitions *outbox.Definitions

	id       uint32   // 0 before the first Relation message
	slots    []int16  // index in Decoder.row of each column, or -1 if it is unused
	width    int      // length of Decoder.row
	columns  []Column // as published; a domain has its own OID
	mapped   [colCount]columnRef
	extra    []columnRef // the additional columns that the router reads (More.Columns)
	pending  []columnRef // the columns that determine whether a row is pending (More.Open)
	keys     []columnRef // the row id and secondary key columns; nil if More sets none
	problems []error     // a *ShapeError for each missing or incompatible column
	shapeErr error       // the first of problems, returned for every row

	outdated    bool        // the rows predate a schema change and do not fit the column mapping
	rowShapeErr *ShapeError // set if outdated rows cannot be mapped; each then gets a *RowError
	lacksKey    bool        // outdated rows lack the column that now holds the record key

	integerID bool // the row id is an integer
}

// is reports whether id is that of the table. No relation has the id 0.
func (r *relation) is(id uint32) bool { return id != 0 && r.id == id }

// New returns a decoder for one table. For a row larger than rowLimit bytes, only ids and short
// columns are decoded, and Payload and Headers are nil. A rowLimit of 0 means no limit.
func New(table outbox.Table, cols outbox.Columns, rowLimit int) *Decoder {
	return &Decoder{
		table:    table,
		columns:  mappedNames(cols),
		zone:     time.UTC,
		rowLimit: rowLimit,
		others:   make(map[uint32]struct{}),
		types:    make(map[uint32]string),
	}
}

// In sets the time zone of timestamp without time zone values. The default is UTC.
func (d *Decoder) In(zone *time.Location) { d.zone = zone }

// Expect sets the table's current columns. A stream describes the table as it was when each row was
// written, so a row from before a column was added or renamed would silently lose its topic, key or
// headers. After Expect, a Relation message that lacks a mapped column which exists now causes a
// *ShapeError, unless that column is published_at.
func (d *Decoder) Expect(columns []Column) {
	for mapping := range colPublishedAt {
		d.expected[mapping] = indexOf(columns, d.columns[mapping]) >= 0
	}
}

// Decode decodes one pgoutput message, without its 25-byte XLogData header. A bytea payload in text
// format is decoded in place, so a message can be decoded only once.
//
// A *RowError affects only one row: Event returns its decodable columns and the stream can
// continue. A *ShapeError means that the table does not match the column mapping. Any other error
// means that the stream is malformed.
func (d *Decoder) Decode(msg []byte) (Kind, error) {
	d.kind = 0
	d.insert = false
	d.truncated = false
	d.tuple = nil

	if len(msg) == 0 {
		return 0, errEmpty
	}

	kind := Kind(msg[0])
	r := reader{msg: msg, off: 1}
	d.kind = kind

	switch kind {
	case KindInsert:
		return kind, d.decodeInsert(msg)
	case KindBegin:
		d.begin = r.begin()
	case KindCommit:
		d.commit = r.commit()
	case KindRelation:
		return kind, d.decodeRelation(&r)
	case KindType:
		d.decodeType(&r)
	case KindTruncate:
		d.decodeTruncate(&r)
	case KindOrigin:
		r.uint64("LSN")
		r.string("origin name")
		r.end()
	case KindMessage:
		return kind, d.decodeMessage(&r)
	case KindUpdate, KindDelete:
		// Only inserts are events, but a publication may send other changes.
		return kind, nil
	default:
		return 0, malformed(kind, 0, "unknown message type for protocol version 1")
	}

	return kind, r.err(kind)
}

// Begin returns the last message of KindBegin.
func (d *Decoder) Begin() Begin { return d.begin }

// Commit returns the last message of KindCommit.
func (d *Decoder) Commit() Commit { return d.commit }

// Event returns the inserted row, without its Position. It returns nil unless the last message was
// an insert into the outbox, or a logical message that ReadMessages has selected.
func (d *Decoder) Event() *outbox.Event {
	if d.fromMessage() {
		return &d.messages.row.event
	}
	if !d.insert {
		return nil
	}
	return &d.event
}

// Truncated reports whether the last message truncated the outbox.
func (d *Decoder) Truncated() bool { return d.truncated }

func (r *reader) begin() Begin {
	b := Begin{
		FinalLSN:   pglogrepl.LSN(r.uint64("final LSN")),
		CommitTime: fromMicroseconds(int64(r.uint64("commit time"))),
		XID:        r.uint32("xid"),
	}

	r.end()
	return b
}

func (r *reader) commit() Commit {
	r.byte("flags")
	c := Commit{
		CommitLSN:  pglogrepl.LSN(r.uint64("commit LSN")),
		EndLSN:     pglogrepl.LSN(r.uint64("end LSN")),
		CommitTime: fromMicroseconds(int64(r.uint64("commit time"))),
	}

	r.end()
	return c
}

func (d *Decoder) decodeTruncate(r *reader) {
	n := r.uint32("number of relations")
	r.byte("options")

	for ; n > 0 && r.ok(); n-- {
		id := r.uint32("relation id")
		d.truncated = d.truncated || d.relation.is(id)
	}

	r.end()
	d.truncated = d.truncated && r.ok()
}

// reader reads the fields of a message. After the first failure it returns zero values, so callers
// check err once at the end.
type reader struct {
	msg     []byte
	off     int
	failure string // what could not be read at offset off; empty if nothing failed
}

func (r *reader) ok() bool { return r.failure == "" }

func (r *reader) err(kind Kind) error {
	if r.ok() {
		return nil
	}
	return malformed(kind, r.off, r.failure)
}

func (r *reader) fail(what string) {
	if r.ok() {
		r.failure = what
	}
}

// bytes returns the next n bytes, which alias the message.
func (r *reader) bytes(n uint32, what string) []byte {
	if !r.ok() {
		return nil
	}
	if uint64(n) > uint64(len(r.msg)-r.off) {
		r.fail(what + " is truncated")
		return nil
	}

	b := r.msg[r.off : r.off+int(n)]
	r.off += int(n)
	return b
}

func (r *reader) byte(what string) byte {
	if b := r.bytes(1, what); b != nil {
		return b[0]
	}
	return 0
}

func (r *reader) uint16(what string) uint16 {
	if b := r.bytes(2, what); b != nil {
		return binary.BigEndian.Uint16(b)
	}
	return 0
}

func (r *reader) uint32(what string) uint32 {
	if b := r.bytes(4, what); b != nil {
		return binary.BigEndian.Uint32(b)
	}
	return 0
}

func (r *reader) uint64(what string) uint64 {
	if b := r.bytes(8, what); b != nil {
		return binary.BigEndian.Uint64(b)
	}
	return 0
}

// string returns the bytes up to the next NUL, which alias the message.
func (r *reader) string(what string) []byte {
	if !r.ok() {
		return nil
	}

	n := bytes.IndexByte(r.msg[r.off:], 0)
	if n < 0 {
		r.fail(what + " is not NUL-terminated")
		return nil
	}

	s := r.msg[r.off : r.off+n]
	r.off += n + 1
	return s
}

// end fails if there are unread bytes.
func (r *reader) end() {
	if r.ok() && r.off != len(r.msg) {
		r.fail(trailingBytes)
	}
}

const trailingBytes = "trailing bytes after the message"
