package replication

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/jackc/pglogrepl"
	"github.com/jackc/pgx/v5"

	"walrelay/checkpoint"
	"walrelay/decoder"
	"walrelay/delivery"
	"walrelay/internal/logonce"
	"walrelay/outbox"
	"walrelay/replication/reread"
)

// rowPath takes each change of the stream from its message to the producer and the tracker.
type rowPath struct {
	env      *env
	tracker  *checkpoint.Tracker
	observed *observed
	ids      *reusedIDs
	link     *link
	producer *producer
	lookup   *reread.Lookup
	wait     delivery.WaitFunc
	logged   *logonce.Messages // by the process

	decoder  *decoder.Decoder
	txn      txn
	history  *history
	ignored  *ignoredRows
	outdated *reread.Outdated
	drafts   *reread.Drafts
	sampler  reread.Sampler
}

// txn is the transaction that is being decoded.
type txn struct {
	begin    decoder.Begin
	live     bool            // it committed after the session began
	position outbox.Position // of the next Insert message

	described uint32 // the relation of its last Relation message, until fillsNewPartition has examined that
	movesRows bool   // the result of fillsNewPartition
}

// handle decodes an XLogData message, and acts on it.
func (p *rowPath) handle(msg []byte) error {
	data, err := p.link.data(msg)
	if err != nil {
		return err
	}
	return p.apply(p.decoder.Decode(data))
}

// apply acts on the pgoutput message that was just decoded.
func (p *rowPath) apply(kind decoder.Kind, err error) error {
	fault, ofRow := errors.AsType[*decoder.RowError](err)
	if err != nil && !ofRow {
		return fmt.Errorf("stream: %w", err)
	}

	switch kind {
	case decoder.KindBegin:
		return p.begin(p.decoder.Begin())
	case decoder.KindInsert:
		return p.insert(p.decoder.Event(), fault)
	case decoder.KindMessage:
		return p.message(fault)
	case decoder.KindCommit:
		return p.commit(p.decoder.Commit().EndLSN)
	case decoder.KindRelation:
		return p.relation()
	case decoder.KindTruncate:
		if p.decoder.Truncated() {
			p.env.log.Warn("the outbox table was truncated: rows already in the stream are still published", "table", p.env.outbox.Table.String())
		}
	}
	return nil
}

func (p *rowPath) begin(b decoder.Begin) error {
	if p.reachedStop(b.FinalLSN) {
		return delivery.ErrCutover
	}

	p.link.wire.Committed(b.CommitTime)
	p.txn = txn{begin: b, live: b.FinalLSN >= p.env.origin.walEnd, position: outbox.Position{Timeline: p.txn.position.Timeline, LSN: b.FinalLSN}}
	p.history.begin(&p.txn.begin)
	return p.tracker.Open(b.XID, b.FinalLSN)
}

func (p *rowPath) commit(end pglogrepl.LSN) error {
	p.link.receive(end)
	return p.tracker.Close(end)
}

// keepalive takes the server's report that it has sent everything up to an LSN.
func (p *rowPath) keepalive(end pglogrepl.LSN) error {
	if p.reachedStop(end) {
		return delivery.ErrCutover
	}
	if !p.tracker.InTransaction() {
		p.history.resume.reached(end)
	}
	return nil
}

// reachedStop reports whether the stream ends before a commit or keepalive at this LSN.
func (p *rowPath) reachedStop(at pglogrepl.LSN) bool {
	return p.env.admission.StopAt != 0 && at >= p.env.admission.StopAt && !p.tracker.InTransaction()
}

// skip counts inserts that the Assembler has omitted. The position of an event counts the inserts into all tables.
func (p *rowPath) skip(n int) {
	p.txn.position.Ordinal += uint32(n)
	p.tracker.Skip(n)
}

func (p *rowPath) relation() error {
	p.txn.described = p.decoder.Described()
	if p.decoder.Renamed() { // if it has its name back, the next session publishes these rows
		return errTableRenamed
	}
	if p.txn.live && p.decoder.MapsNewColumn() {
		return delivery.ErrColumnsChanged // it can change the topics and keys that dead letters block
	}
	if p.txn.live && p.decoder.HasNewColumns() {
		p.observed.newColumns.Store(true)
	}
	return nil
}

// messageOverhead bounds the bytes that pgoutput adds to the content of a logical message.
const messageOverhead = 128

// message handles a logical message. With REPLICATION_MESSAGE_PREFIX, the decoder turns it into a row, which takes the path
// of one that the application has deleted, and counts towards the ordinal of a position.
func (p *rowPath) message(fault *decoder.RowError) error {
	if ev := p.decoder.Event(); ev != nil {
		if err := p.checkFields(); err != nil {
			return err
		}
		return p.insert(ev, fault)
	}

	if !p.decoder.IgnoredMessage() {
		return nil
	}

	p.env.metrics.ignored.Inc()
	if p.logged.Due("not transactional", time.Minute) {
		p.env.log.Warn("a logical message is not published, because it is not transactional and would survive a rollback",
			"prefix", p.env.outbox.MessagePrefix, "remedy", "pass true as the first argument of pg_logical_emit_message")
	}

	return nil
}

// checkFields ends the session if a message differs from the known columns because the table was altered.
// PostgreSQL announces that only before a row.
func (p *rowPath) checkFields() error {
	if !p.txn.live || !p.decoder.UnfamiliarMessage() {
		return nil
	}

	var same bool
	err := p.lookup.Query(func(ctx context.Context, conn *pgx.Conn) error {
		// The message's own transaction may have altered the table. Its lock ends once that is visible.
		_, err := conn.Exec(ctx, "/* walrelay:await-alter */ SELECT FROM "+p.env.outbox.Table.SQL()+" LIMIT 0")
		if err != nil {
			return err
		}
		same, err = p.env.info.HasSameColumns(ctx, conn)
		return err
	})

	switch {
	case err != nil:
		return fmt.Errorf("compare a message with the columns of %s: %w", p.env.outbox.Table, err)
	case !same:
		return delivery.ErrColumnsChanged
	}

	p.decoder.AcceptMessageFields()
	return nil
}
