package pool

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"slices"
	"sync/atomic"
	"time"

	"github.com/jackc/pglogrepl"
	"github.com/jackc/pgx/v5/pgconn"

	"walrelay/postgres/walsender"
)

const (
	// messageLimit is the size of the largest row whose id is read. A larger one only wakes its table.
	messageLimit = 256 << 10

	statusInterval = 5 * time.Second
)

// reader announces the inserts in a stream to their tables. It confirms whatever it has received.
type reader struct {
	pool *Pool
	wire *walsender.Stream

	columns     map[uint32][]string // by table
	xid         uint32
	open        map[uint32]map[uint32]bool // by transaction in progress: the tables into which it has inserted
	inBlock     bool                       // the messages belong to xid, which is in progress
	received    atomic.Uint64              // an LSN; Pool.watch reads it
	fills       uint64
	lastMessage time.Time
}

func ignoreNotice(*pgconn.Notice) {}

// run returns once the stream has failed or been closed.
func (r *reader) run(context.Context) error {
	r.columns = make(map[uint32][]string)
	r.open = make(map[uint32]map[uint32]bool)
	r.lastMessage = time.Now()

	err := r.confirm()
	for err == nil {
		err = r.next()
		if errors.Is(err, walsender.ErrDeadline) {
			err = r.confirm()
		}
	}
	return fmt.Errorf("read the slot: %w", err)
}

// confirm sends a status update, and checks that the server has responded to earlier ones.
func (r *reader) confirm() error {
	now := time.Now()
	if fills := r.wire.Fills(); fills != r.fills {
		r.fills = fills
		r.lastMessage = now
	}
	if now.Sub(r.lastMessage) > 2*senderTimeout {
		return errors.New("PostgreSQL does not respond")
	}

	if err := r.sendStatus(true); err != nil {
		return err
	}

	return r.wire.SetReadDeadline(now.Add(statusInterval))
}

func (r *reader) sendStatus(wantsReply bool) error {
	received := pglogrepl.LSN(r.received.Load())
	return r.wire.SendStatus(received, received, time.Now(), wantsReply)
}

func (r *reader) advance(to pglogrepl.LSN) { r.received.Store(max(r.received.Load(), uint64(to))) }

func (r *reader) next() error {
	typ, body, large, err := r.wire.Next()
	switch {
	case err != nil:
		return err
	case large > 0:
		return r.skipLarge(large)
	case typ == walsender.ErrorResponse:
		return walsender.ServerError(body)
	case typ == walsender.CopyDone || typ == walsender.CommandComplete:
		return errors.New("the server has ended the stream")
	case typ != walsender.CopyData || len(body) == 0:
		return nil
	case body[0] == walsender.PrimaryKeepalive:
		end, reply, err := walsender.ParseKeepalive(body)
		r.advance(end)
		if err != nil {
			return err
		}
		if !reply {
			return nil
		}
		return r.sendStatus(false)
	case len(body) <= walsender.HeaderLen:
		return errors.New("protocol error: truncated XLogData")
	}
	return r.handle(body[walsender.HeaderLen:])
}

func (r *reader) handle(data []byte) error {
	parsed, err := pglogrepl.ParseV2(data, r.inBlock)
	switch m := parsed.(type) {
	case *pglogrepl.BeginMessage:
		r.xid = m.Xid
	case *pglogrepl.CommitMessage:
		r.advance(m.TransactionEndLSN)
	case *pglogrepl.StreamStartMessageV2:
		r.xid = m.Xid
		r.inBlock = true
	case *pglogrepl.StreamStopMessageV2:
		r.inBlock = false
	case *pglogrepl.StreamCommitMessageV2:
		r.announceCommit(m.Xid)
		r.advance(m.TransactionEndLSN)
	case *pglogrepl.StreamAbortMessageV2:
		if m.SubXid == m.Xid {
			delete(r.open, m.Xid)
		}
	case *pglogrepl.RelationMessageV2:
		// Apply it at once, even if its transaction is still in progress: the rows that follow have these columns.
		r.columns[m.RelationID] = nil
		for _, c := range m.Columns {
			r.columns[m.RelationID] = append(r.columns[m.RelationID], c.Name)
		}
	case *pglogrepl.InsertMessageV2:
		r.announce(m.RelationID, m.Tuple.Columns)
	}
	return err
}

// announceCommit wakes the tables of a transaction that was sent while it was in progress. Its rows are
// not named, because those of a savepoint may have been rolled back, and would be reported as deleted.
func (r *reader) announceCommit(xid uint32) {
	r.xid = xid
	for table := range r.open[xid] {
		if t := r.pool.table(table); t != nil {
			t.inserts.Forget()
		}
		r.announce(table, nil)
	}

	delete(r.open, xid)
}

func (r *reader) announce(table uint32, values []*pglogrepl.TupleDataColumn) {
	if r.inBlock {
		if r.open[r.xid] == nil {
			r.open[r.xid] = make(map[uint32]bool)
		}
		r.open[r.xid][table] = true
		return
	}

	inserted := func(column string) ([]byte, bool) {
		if i := slices.Index(r.columns[table], column); i >= 0 && i < len(values) {
			return values[i].Data, true
		}
		return nil, false
	}
	if t := r.pool.table(table); t != nil && t.inserts.Announce(r.xid, inserted) {
		t.wake()
	}
}

// skipLarge reads only the type of a message and the table that follows it, in a block after an XID.
func (r *reader) skipLarge(length int) error {
	head := make([]byte, walsender.HeaderLen+1+4)
	if r.inBlock {
		head = append(head, 0, 0, 0, 0)
	}

	body := r.wire.Large(r.confirm)
	if _, err := io.ReadFull(body, head); err != nil {
		return err
	}
	if message := head[walsender.HeaderLen:]; pglogrepl.MessageType(message[0]) == pglogrepl.MessageTypeInsert {
		r.announce(binary.BigEndian.Uint32(message[len(message)-4:]), nil)
	}

	_, err := io.CopyN(io.Discard, body, int64(length-len(head)))
	return err
}
