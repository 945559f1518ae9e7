package walsender

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"maps"
	"slices"
)

// The pgoutput messages that an Assembler looks at; see "Logical Replication Message Formats" in the
// PostgreSQL manual. Inside a block, an XID follows the type byte of all but Origin and Stream Stop.
const (
	kindBegin        = 'B'
	kindCommit       = 'C'
	kindOrigin       = 'O'
	kindRelation     = 'R'
	kindInsert       = 'I'
	kindUpdate       = 'U'
	kindDelete       = 'D'
	kindMessage      = 'M'
	kindStreamStart  = 'S'
	kindStreamStop   = 'E'
	kindStreamCommit = 'c'
	kindStreamAbort  = 'A'

	xidLen          = 4
	oidLen          = 4
	rowStartLen     = 1 + xidLen + oidLen        // of an Insert, Update or Delete inside a block
	streamStartLen  = 1 + xidLen + 1             // whether it is the transaction's first block
	streamCommitLen = 1 + xidLen + 1 + 8 + 8 + 8 // flags, start and end of the commit record, time
	streamAbortLen  = 1 + xidLen + xidLen        // the transaction, and it or a subtransaction

	heldOverhead = 64 // bytes per held message, for its heldMessage and the rounding of its allocation
)

// ErrNeedsProtocol1 reports a transaction that an Assembler cannot deliver. The stream must end
// before any later LSN is confirmed, and the transaction must be read again with protocol 1.
var ErrNeedsProtocol1 = errors.New("a transaction must be read with protocol 1")

// Source is the part of a Stream that an Assembler reads.
type Source interface {
	Next() (typ byte, body []byte, large int, err error)
	Head() []byte
	Discard(n int)
}

// AssemblerOptions configure an Assembler.
type AssemblerOptions struct {
	Limit int // bytes that all transactions in progress may occupy

	// Wanted reports whether the caller may need the inserts that follow a Relation message.
	Wanted func(relation []byte) bool

	// VerifySubtransactions returns an error unless none of these subtransactions was rolled back.
	// PostgreSQL sends no Stream Abort for a subtransaction whose changes it has streamed only from a
	// spill file with more than 4,096 changes.
	VerifySubtransactions func(xids []uint32) error

	// VerifyNoRollback returns an error unless no subtransaction of xid has been rolled back. A logical
	// message has the top-level XID even inside a savepoint, so any rollback may include it.
	VerifyNoRollback func(xid uint32) error
}

// Assembler turns a stream of pgoutput protocol 2 into one of protocol 1.
//
// With protocol 2, PostgreSQL sends a large transaction in blocks while it is in progress, instead of
// spilling it to disk. The Assembler holds those messages, and returns them at the commit, between a
// Begin and a Commit. Everything else passes through without a copy.
//
// The result has the same changes in the same order, but can repeat a Relation or Type message. Of a held
// transaction it omits the Origin, all updates and deletes, and the inserts that are not wanted; see
// Omitted. A held transaction without published changes is omitted entirely.
type Assembler struct {
	source Source
	opts   AssemblerOptions

	open   map[uint32]*heldTxn // by top-level XID
	block  *heldTxn            // the transaction whose block is being received, or nil
	bytes  int                 // held by open
	replay []heldMessage       // the rest of a committed transaction
	err    error

	omitted int // see Omitted
}

// heldTxn is a transaction in progress.
type heldTxn struct {
	xid      uint32
	messages []heldMessage
	first    map[uint32]int  // by subtransaction: the index of its first message
	unwanted map[uint32]bool // by table, according to its latest Relation message in this transaction
	outdated bool            // the server has since described one of its tables differently
	emitted  bool            // it has sent a logical message
}

// heldMessage is a message, or a run of inserts that are only counted.
type heldMessage struct {
	data    []byte // XLogData, as in protocol 1; nil for a run
	inserts int    // the length of the run
}

// NewAssembler returns an Assembler that reads from source.
func NewAssembler(source Source, o AssemblerOptions) *Assembler {
	return &Assembler{source: source, opts: o, open: make(map[uint32]*heldTxn)}
}

// Next is like Stream.Next. It does not read from the stream until a committed transaction has been
// returned completely, so no keepalive overtakes it. After ErrNeedsProtocol1 it returns nothing else.
func (a *Assembler) Next() (typ byte, body []byte, large int, err error) {
	for a.omitted = 0; a.err == nil; {
		for len(a.replay) > 0 {
			held := a.replay[0]
			a.replay[0] = heldMessage{}
			a.replay = a.replay[1:]
			if held.data != nil {
				return CopyData, held.data, 0, nil
			}
			a.omitted += held.inserts
		}

		typ, body, large, err = a.source.Next()
		switch {
		case err != nil:
			return typ, body, large, err
		case typ != CopyData:
			return typ, body, large, nil
		case large > 0 && a.block != nil:
			if head := a.source.Head(); len(head) <= HeaderLen || head[0] != XLogData || !a.omit(head[HeaderLen:]) {
				a.fail(a.block.xid, "has a row or message of %d bytes", large)
			}
			a.source.Discard(large)
		case len(body) <= HeaderLen || body[0] != XLogData:
			return typ, body, large, nil
		case a.block != nil:
			a.addToBlock(body)
		case !a.consume(body):
			return typ, body, 0, nil
		}
	}
	return 0, nil, 0, a.err
}

// Omitted returns how many inserts protocol 1 would have sent directly before the last result of Next.
func (a *Assembler) Omitted() int { return a.omitted }

// Replaying reports whether Next will return a held message, without reading.
func (a *Assembler) Replaying() bool { return len(a.replay) > 0 }

// InBlock reports whether the server is in the middle of a block of a transaction in progress.
func (a *Assembler) InBlock() bool { return a.block != nil }

func (a *Assembler) fail(xid uint32, format string, args ...any) {
	a.err = fmt.Errorf("%w: transaction %d %s", ErrNeedsProtocol1, xid, fmt.Sprintf(format, args...))
	a.open = nil
	a.block = nil
	a.bytes = 0
}

// consume handles XLogData outside a block, and reports whether it exists only in protocol 2. It
// leaves a malformed message to the decoder.
func (a *Assembler) consume(body []byte) bool {
	switch m := body[HeaderLen:]; {
	case m[0] == kindStreamStart && len(m) == streamStartLen:
		a.startBlock(binary.BigEndian.Uint32(m[1:]), m[1+xidLen] == 1)
	case m[0] == kindStreamCommit && len(m) == streamCommitLen:
		a.commit(body[:HeaderLen], m)
	case m[0] == kindStreamAbort && len(m) == streamAbortLen:
		a.abort(binary.BigEndian.Uint32(m[1:]), binary.BigEndian.Uint32(m[1+xidLen:]))
	case m[0] == kindRelation:
		a.compareRelation(m)
		return false
	default:
		return false
	}
	return true
}

func (a *Assembler) startBlock(xid uint32, first bool) {
	if _, known := a.open[xid]; known == first {
		a.fail(xid, "has blocks out of order")
		return
	}

	if first {
		a.open[xid] = &heldTxn{xid: xid, first: make(map[uint32]int), unwanted: make(map[uint32]bool)}
	}

	// The commit checks this again, but by then the server would have to decode the whole transaction twice.
	if err := a.checkMessages(a.open[xid]); err != nil {
		a.fail(xid, "%v", err)
		return
	}
	a.block = a.open[xid]
}

func (a *Assembler) addToBlock(body []byte) {
	t := a.block
	m := body[HeaderLen:]
	switch {
	case m[0] == kindStreamStop:
		a.block = nil
	case m[0] == kindOrigin: // its LSN is not known before the commit
	case a.omit(m):
	case len(m) <= 1+xidLen || !bytes.Contains([]byte("RYITM"), m[:1]), m[0] == kindRelation && len(m) < rowStartLen:
		a.fail(t.xid, "has an unexpected message %q", m[0])
	default:
		data := slices.Concat(body[:HeaderLen+1], m[1+xidLen:])
		if m[0] == kindRelation {
			a.compareRelation(data[HeaderLen:])
			t.unwanted[binary.BigEndian.Uint32(m[1+xidLen:])] = !a.opts.Wanted(data[HeaderLen:])
		}
		t.emitted = t.emitted || m[0] == kindMessage
		a.hold(binary.BigEndian.Uint32(m[1:]), heldMessage{data: data})
	}
}

// omit reports whether a message of the current block need not be held, and counts it if it is an insert.
// It reads only the first rowStartLen bytes.
func (a *Assembler) omit(m []byte) bool {
	t := a.block
	switch {
	case len(m) < rowStartLen:
		return false
	case m[0] == kindUpdate, m[0] == kindDelete:
		return true
	case m[0] != kindInsert, !t.unwanted[binary.BigEndian.Uint32(m[1+xidLen:])]:
		return false
	}

	// A subtransaction begins a run of its own, so that its rollback removes exactly its inserts.
	xid := binary.BigEndian.Uint32(m[1:])
	if last := &t.messages[len(t.messages)-1]; last.data == nil && t.knows(xid) {
		last.inserts++
	} else {
		a.hold(xid, heldMessage{inserts: 1})
	}

	return true
}

// knows reports whether xid is the transaction itself, or a subtransaction with a held message.
func (t *heldTxn) knows(xid uint32) bool {
	_, known := t.first[xid]
	return known || xid == t.xid
}

// hold adds a message of transaction or subtransaction xid to the current block.
func (a *Assembler) hold(xid uint32, held heldMessage) {
	t := a.block
	if a.bytes+len(held.data)+heldOverhead > a.opts.Limit {
		a.fail(t.xid, "exceeds the %d bytes for transactions in progress", a.opts.Limit)
		return
	}
	if !t.knows(xid) {
		t.first[xid] = len(t.messages)
	}

	t.messages = append(t.messages, held)
	a.bytes += len(held.data) + heldOverhead
}

// compareRelation marks the other transactions that hold a different description of the table, as
// after ALTER PUBLICATION. Theirs would replace this one at their commit, and the server would not
// know that it has to send this one again. That is harmless if neither description is wanted.
func (a *Assembler) compareRelation(relation []byte) {
	id := relation[:min(len(relation), 1+oidLen)]
	for _, t := range a.open {
		if t == a.block {
			continue
		}

		for _, held := range slices.Backward(t.messages) {
			if held.data != nil && bytes.HasPrefix(held.data[HeaderLen:], id) {
				old := held.data[HeaderLen:]
				t.outdated = t.outdated || !bytes.Equal(old, relation) && (a.opts.Wanted(old) || a.opts.Wanted(relation))
				break
			}
		}
	}
}

// abort discards a transaction, or a subtransaction. Whatever follows the first message of the latter
// was rolled back with it. That includes Relation messages, which the server then sends again.
func (a *Assembler) abort(xid, aborted uint32) {
	t := a.open[xid]
	if t == nil {
		return
	}

	from, held := t.first[aborted]
	if aborted == xid {
		delete(a.open, xid)
	} else if !held {
		return
	}

	a.release(t.messages[from:])
	clear(t.unwanted)

	maps.DeleteFunc(t.first, func(_ uint32, first int) bool { return first >= from })
	t.messages = slices.Delete(t.messages, from, len(t.messages))
}

func (a *Assembler) release(messages []heldMessage) {
	for _, m := range messages {
		a.bytes -= len(m.data) + heldOverhead
	}
}

// commit starts the replay of a transaction. header is that of m, its Stream Commit.
func (a *Assembler) commit(header, m []byte) {
	xid := binary.BigEndian.Uint32(m[1:])
	t := a.open[xid]
	if err := a.check(t); err != nil {
		a.fail(xid, "%v", err)
		return
	}

	delete(a.open, xid)
	a.release(t.messages)
	if len(t.messages) == 0 {
		return
	}

	for _, held := range t.messages {
		if held.data != nil {
			copy(held.data[sendTimeAt:HeaderLen], header[sendTimeAt:]) // for Stream.Behind
		}
	}

	commit := m[1+xidLen:]
	lsn := commit[1 : 1+8]
	at := commit[1+8+8:]
	a.replay = slices.Concat(
		[]heldMessage{{data: slices.Concat(header, []byte{kindBegin}, lsn, at, m[1:1+xidLen])}},
		t.messages,
		[]heldMessage{{data: slices.Concat(header, []byte{kindCommit}, commit)}})
}

// check returns an error unless t has exactly the changes that were committed.
func (a *Assembler) check(t *heldTxn) error {
	switch {
	case t == nil:
		return errors.New("has no blocks")
	case t.outdated:
		return errors.New("has an outdated description of a table")
	case t.emitted: // which covers all subtransactions
		return a.checkMessages(t)
	case len(t.first) == 0:
		return nil
	}
	return a.opts.VerifySubtransactions(slices.Sorted(maps.Keys(t.first)))
}

// checkMessages returns an error if a logical message of t may have been rolled back.
func (a *Assembler) checkMessages(t *heldTxn) error {
	if !t.emitted {
		return nil
	}
	return a.opts.VerifyNoRollback(t.xid)
}
