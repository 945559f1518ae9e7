package replication

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/jackc/pgx/v5"

	"walrelay/checkpoint"
	"walrelay/decoder"
	"walrelay/delivery"
	"walrelay/internal/logonce"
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
	shutdown *shutdown
	logged   *logonce.Messages // by the process

	decoder  *decoder.Decoder
	txns     *txnReader
	history  *history
	ignored  *ignoredRows
	outdated *reread.Outdated
	drafts   *reread.Drafts
	sampler  reread.Sampler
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
		return p.txns.begin(p.decoder.Begin())
	case decoder.KindInsert:
		return p.insert(p.decoder.Event(), fault)
	case decoder.KindMessage:
		return p.message(fault)
	case decoder.KindCommit:
		return p.txns.commit(p.decoder.Commit().EndLSN)
	case decoder.KindRelation:
		return p.relation()
	case decoder.KindTruncate:
		if p.decoder.Truncated() {
			p.env.log.Warn("the outbox table was truncated: rows already in the stream are still published", "table", p.env.outbox.Table.String())
		}
	}
	return nil
}

func (p *rowPath) relation() error {
	p.txns.current.described = p.decoder.Described()
	if p.decoder.Renamed() { // if it has its name back, the next session publishes these rows
		return errTableRenamed
	}
	if p.txns.current.live && p.decoder.MapsNewColumn() {
		return delivery.ErrColumnsChanged // it can change the topics and keys that dead letters block
	}
	if p.txns.current.live && p.decoder.HasNewColumns() {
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
	if !p.txns.current.live || !p.decoder.UnfamiliarMessage() {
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
