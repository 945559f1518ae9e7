// Package decoder converts pgoutput messages and query results to outbox events. It serves the relay
// itself: other programs may not rely on it, because any of its names can change in any release.
//
// It reads protocol version 1, with tuples in text format. See "Logical Replication Message Formats"
// in the PostgreSQL manual.
//
// The package does no I/O other than reading from the argument of DecodeLarge. It does not panic on
// any input, and decoding a typical row does not allocate.
//
// LSNs come from Begin and Commit messages. Those in the XLogData header are 0 for Relation and
// Type messages, and for a Begin that is followed by an Origin.
package decoder

import (
	"encoding/binary"
	"slices"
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
	CommitLSN pglogrepl.LSN // start of the commit record
	EndLSN    pglogrepl.LSN // end of the commit record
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

	relation  relation            // the outbox; its id is 0 before its first Relation message
	others    map[uint32]struct{} // ids of the other relations in this stream
	other     uint32              // the most recently used of others, to avoid a map lookup
	described uint32              // see Described
	types     map[uint32]string   // base type names of domains, by OID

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

	row       []field // the used columns of the current row; see relation.slots
	tuple     []byte  // raw TupleData; nil after DecodeLarge
	rowErr    error   // the row's first decoding error
	errColumn string  // the column that caused rowErr
	keyBytes  []byte  // buffer for a partition key of type bytea
	jsonBuf   []byte  // buffer for strings extracted from JSON columns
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

// Decode decodes one pgoutput message, without its 25-byte XLogData header. A bytea payload is
// decoded in place, so a message can be decoded only once.
//
// A *RowError affects only one row: Event returns its decodable columns and the stream can
// continue. A *ShapeError means that the table does not match the column mapping. Any other error
// means that the stream is malformed.
func (d *Decoder) Decode(msg []byte) (Kind, error) {
	d.clearResults()

	if len(msg) == 0 {
		return 0, errEmpty
	}

	kind := Kind(msg[0])
	d.kind = kind

	switch kind {
	case KindInsert:
		return kind, d.decodeInsert(msg)
	case KindMessage:
		return kind, d.decodeMessage(msg)
	case KindBegin:
		return kind, d.decodeBegin(msg)
	case KindCommit:
		return kind, d.decodeCommit(msg)
	case KindRelation:
		return kind, d.decodeRelation(msg)
	case kindType:
		return kind, d.decodeType(msg)
	case KindTruncate:
		return kind, d.decodeTruncate(msg)
	case kindOrigin:
		return kind, parse(new(pglogrepl.OriginMessage), msg)
	case kindUpdate, kindDelete:
		// Only inserts are events, but a publication may send other changes.
		return kind, nil
	default:
		return 0, malformed(kind, 0, "unknown message type for protocol version 1")
	}
}

func (d *Decoder) clearResults() {
	d.kind = 0
	d.insert = false
	d.truncated = false
	d.tuple = nil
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

func (d *Decoder) decodeBegin(msg []byte) error {
	var m pglogrepl.BeginMessage // not through parse, which would allocate it
	if err := m.Decode(msg[1:]); err != nil || len(msg) != beginSize {
		return wrongSize(msg, beginSize)
	}

	d.begin = Begin{FinalLSN: m.FinalLSN, CommitTime: m.CommitTime.UTC(), XID: m.Xid}
	return nil
}

func (d *Decoder) decodeCommit(msg []byte) error {
	var m pglogrepl.CommitMessage
	if err := m.Decode(msg[1:]); err != nil || len(msg) != commitSize {
		return wrongSize(msg, commitSize)
	}

	d.commit = Commit{CommitLSN: m.CommitLSN, EndLSN: m.TransactionEndLSN}
	return nil
}

func (d *Decoder) decodeTruncate(msg []byte) error {
	// pglogrepl allocates for the number of relations before it reads them.
	if len(msg) > 4 && int64(binary.BigEndian.Uint32(msg[1:])) > int64(len(msg)) {
		return cutShort(msg)
	}

	var m pglogrepl.TruncateMessage
	if err := parse(&m, msg); err != nil {
		return err
	}

	d.truncated = slices.ContainsFunc(m.RelationIDs, d.relation.is)
	return nil
}

// parse decodes msg into m, which does not alias it. pglogrepl fails only on a truncated message, in some
// cases with a panic. It ignores trailing bytes, so parse compares the size as well.
func parse(m pglogrepl.MessageDecoder, msg []byte) (err error) {
	defer func() {
		if recover() != nil {
			err = cutShort(msg)
		}
	}()

	if m.Decode(msg[1:]) != nil {
		return cutShort(msg)
	}
	if size := sizeOf(m); size != len(msg) {
		return wrongSize(msg, size)
	}
	return nil
}

// The sizes of the messages that have no variable part, including the kind.
const (
	beginSize  = 21
	commitSize = 26
)

// sizeOf returns the encoded size of a message. Each constant counts the fixed fields and the strings' terminators.
func sizeOf(m pglogrepl.MessageDecoder) (size int) {
	switch m := m.(type) {
	case *pglogrepl.OriginMessage:
		size = 10 + len(m.Name)
	case *pglogrepl.TypeMessage:
		size = 7 + len(m.Namespace) + len(m.Name)
	case *pglogrepl.TruncateMessage:
		size = 6 + 4*len(m.RelationIDs)
	}
	return size
}
