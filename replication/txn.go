package replication

import (
	"github.com/jackc/pglogrepl"

	"walrelay/checkpoint"
	"walrelay/decoder"
	"walrelay/delivery"
	"walrelay/outbox"
	"walrelay/postgres/walsender"
)

// txn is the transaction that is being decoded.
type txn struct {
	begin    decoder.Begin
	live     bool            // it committed after the session began
	position outbox.Position // of the next Insert message

	described uint32 // the relation of its last Relation message, until fillsNewPartition has examined that
	movesRows bool   // the result of fillsNewPartition
}

// txnReader follows the stream from one transaction to the next.
type txnReader struct {
	env     *env
	tracker *checkpoint.Tracker
	link    *link
	history *history
	decoder *decoder.Decoder

	current txn
}

func (t *txnReader) begin(b decoder.Begin) error {
	if t.reachedStop(b.FinalLSN) {
		return delivery.ErrCutover
	}

	t.link.wire.Committed(b.CommitTime)
	t.current = txn{begin: b, live: b.FinalLSN >= t.env.origin.walEnd, position: outbox.Position{Timeline: t.current.position.Timeline, LSN: b.FinalLSN}}
	t.history.begin(&t.current.begin)
	return t.tracker.Open(b.XID, b.FinalLSN)
}

func (t *txnReader) commit(end pglogrepl.LSN) error {
	t.link.receive(end)
	return t.tracker.Close(end)
}

// keepalive takes the server's report that it has sent everything up to an LSN.
func (t *txnReader) keepalive(end pglogrepl.LSN) error {
	if t.reachedStop(end) {
		return delivery.ErrCutover
	}
	if !t.tracker.InTransaction() {
		t.history.resume.reached(end)
	}
	return nil
}

// reachedStop reports whether the stream ends before a commit or keepalive at this LSN.
func (t *txnReader) reachedStop(at pglogrepl.LSN) bool {
	return t.env.admission.StopAt != 0 && at >= t.env.admission.StopAt && !t.tracker.InTransaction()
}

// skip counts inserts that the Assembler has omitted. The position of an event counts the inserts into all tables.
func (t *txnReader) skip(n int) {
	t.current.position.Ordinal += uint32(n)
	t.tracker.Skip(n)
}

// passEmpty handles an XLogData message that begins or commits a transaction, and reports whether it has.
func (t *txnReader) passEmpty(msg []byte) bool {
	if !isBeginOrCommit(msg) {
		return false
	}
	data, err := t.link.data(msg)
	if err != nil {
		return false
	}

	switch kind, err := t.decoder.Decode(data); {
	case err != nil:
		return false
	case kind == decoder.KindBegin:
		return t.begin(t.decoder.Begin()) == nil
	}
	return t.commit(t.decoder.Commit().EndLSN) == nil
}

func isBeginOrCommit(msg []byte) bool {
	if len(msg) <= walsender.HeaderLen || msg[0] != walsender.XLogData {
		return false
	}
	kind := decoder.Kind(msg[walsender.HeaderLen])
	return kind == decoder.KindBegin || kind == decoder.KindCommit
}
