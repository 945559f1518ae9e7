package replication

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"time"

	"github.com/jackc/pgx/v5"

	"walrelay/checkpoint"
	"walrelay/decoder"
	"walrelay/outbox"
	"walrelay/postgres"
	"walrelay/postgres/state"
)

// storedRow is the table's version of a streamed row.
type storedRow struct {
	event *outbox.Event // nil if the table has none
	fault *decoder.RowError
	xmin  uint32

	unknown      bool // the inserting transaction is not visible yet, or the query was refused
	pending      bool
	large        bool // its payload was not read
	sameXID      bool // that transaction has written this version, outside a savepoint
	laterCommand bool // the transaction that has written this version had written before
	commandLost  bool // that is unknown, because an update that was rolled back, such as the dry run, resets cmin
}

// comparison is how a storedRow relates to the streamed event.
type comparison uint8

const (
	rowMatches comparison = iota
	rowRemoved
	rowCleared          // its payload was erased, so the streamed one is the event
	rowEditedLater      // a later transaction has changed it
	rowPossiblyFilledIn // it is published as a poll would publish it, but says nothing about its type
	rowFilledIn
)

// circumstances is what else classify needs to know.
type circumstances struct {
	backlog      bool // later transactions have had time to edit the row
	habit        state.Habit
	typeComplete bool // an event of the type has matched its row, and none has raised a doubt
	typeFilledIn bool
	rowLimit     int // a larger event has no Payload
}

// classify compares the row with the streamed event. A savepoint has its own transaction id, so SQL can tell it from a later
// transaction only if the update was that one's first write. For a complete type, it counts as a later transaction. For
// other types, the table's habit decides in a backlog.
func (r storedRow) classify(streamed *outbox.Event, fault *decoder.RowError, c circumstances) comparison {
	switch {
	case r.event == nil:
		return rowRemoved
	case (r.fault == nil) == (fault == nil) && sameEvent(r.event, streamed):
		return rowMatches
	}

	empty := !r.large && isEmpty(r.event.Payload)
	hadContent := !isEmpty(streamed.Payload) || streamed.Size > c.rowLimit
	if r.sameXID {
		switch {
		case !empty, c.habit == state.FillsIn: // there, even a payload with content may have been a placeholder
			return rowFilledIn
		case hadContent:
			return rowCleared
		case r.event.Payload == nil && streamed.Payload != nil: // a service that clears every payload does this too
			return rowPossiblyFilledIn
		}
		return rowFilledIn
	}

	samePayload := !r.large && sameValue(r.event.Payload, streamed.Payload)
	completeBacklog := c.backlog && c.habit == state.InsertsComplete
	switch {
	case empty && !samePayload:
		return rowCleared
	case !r.pending, empty: // an erasure can change the key of an event that has no payload
		return rowEditedLater
	case c.typeComplete, completeBacklog && hadContent && !samePayload:
		return rowEditedLater
	case r.laterCommand && completeBacklog: // no content is lost, but a job may have done it
		return rowPossiblyFilledIn
	case r.laterCommand:
		return rowFilledIn
	case r.commandLost, c.typeFilledIn:
		return rowPossiblyFilledIn
	}
	return rowEditedLater
}

// looksLikeDraft reports whether a payload is one with which ORMs insert a row. NULL is a tombstone.
func looksLikeDraft(payload []byte) bool { return string(payload) == "{}" || string(payload) == "null" }

func isEmpty(payload []byte) bool { return len(payload) == 0 || looksLikeDraft(payload) }

func sameValue(a, b []byte) bool { return bytes.Equal(a, b) && (a == nil) == (b == nil) }

func sameEvent(a, b *outbox.Event) bool {
	return sameValue(a.Payload, b.Payload) && sameValue(a.Headers, b.Headers) &&
		sameValue(a.AggregateType, b.AggregateType) && sameValue(a.AggregateID, b.AggregateID) && sameValue(a.EventType, b.EventType) &&
		sameValue(a.Topic, b.Topic) && sameValue(a.PartitionKey, b.PartitionKey) && a.CreatedAt.Equal(b.CreatedAt) &&
		slices.EqualFunc(a.Columns, b.Columns, func(x, y outbox.Value) bool { return sameValue(x.Text, y.Text) })
}

// mayRepeatIDs reports whether the keys of a row can also select a later one, as a text id can.
func (l *lookup) mayRepeatIDs() bool {
	model := &l.info.Model
	return model.Keys.ID == model.Keys.SecondaryKey && !model.ReusableIDs() && model.IDArrayType() != "uuid[]"
}

// isSameRow reports whether stored is the streamed row that was created at that time, and not a later one with its id.
func (l *lookup) isSameRow(stored storedRow, created time.Time) bool {
	if stored.sameXID || !l.mayRepeatIDs() {
		return true
	}
	return stored.event != nil && !created.IsZero() && stored.event.CreatedAt.Equal(created)
}

// readCommitted reads the row that transaction xid has inserted. It finds none if several rows have those keys. It first
// searches the partition for the row's creation time, because a lock on another one blocks a query of the whole table.
func (l *lookup) readCommitted(row checkpoint.Row, created time.Time, xid uint32) (stored storedRow, err error) {
	if err := l.prepareReread(); err != nil {
		return stored, err
	}

	if l.partitionedBy != "" && created.Year() > 1 && created.Year() < 9999 {
		// PostgreSQL prunes by ALL, but does not use it for an index scan. A type without a time zone ignores the offset.
		at := created.In(cmp.Or(l.info.Definition.Zone, time.UTC)).Format("2006-01-02 15:04:05.999999-07:00")
		stored, err = l.readWhere(row, created, xid, fmt.Sprintf(` AND %s = ALL ('{"%s"}')`, postgres.Ident(l.partitionedBy), at))
		if err != nil || stored.unknown || stored.event != nil {
			return stored, err
		}
	}
	return l.readWhere(row, created, xid, "")
}

// readWhere is readCommitted with an optional SQL conjunct, which starts with AND.
func (l *lookup) readWhere(row checkpoint.Row, created time.Time, xid uint32, conjunct string) (stored storedRow, err error) {
	where := l.matchSQL(row) + conjunct
	snapshot, found, err := l.readWithSnapshot("committed-row", l.selectSQL(where, 2), row)
	if err == nil && len(found) > 1 && l.mayRepeatIDs() { // a published row can have the same id
		snapshot, found, err = l.readWithSnapshot("committed-row", l.selectSQL(fmt.Sprintf("%s AND xmin = '%d'::xid", where, xid), 2), row)
	}

	switch {
	case postgres.IsUnsendableValue(err):
		return stored, nil
	case err != nil:
		return stored, err
	case !snapshot.Sees(xid):
		return storedRow{unknown: true}, nil
	case len(found) != 1:
		return stored, nil
	}

	stored, err = l.storedRow(found[0])
	stored.sameXID = stored.xmin == xid
	if !l.isSameRow(stored, created) {
		return storedRow{}, err
	}
	if stored.pending {
		l.ahead.last = snapshot
	}
	return stored, err
}

// readWithSnapshot runs a query that has the columns of selectSQL, and takes the keys of row as $1 and $2.
func (l *lookup) readWithSnapshot(tag, query string, row checkpoint.Row) (snapshot *checkpoint.Snapshot, found [][][]byte, err error) {
	sql := "/* walrelay:" + tag + " */ SELECT CASE row_number() OVER () WHEN 1 THEN pg_current_snapshot()::text END, r.* " +
		"FROM (SELECT) one LEFT JOIN (" + query + ") r ON true"
	id, secondary := row.Keys()
	err = l.Query(func(ctx context.Context, conn *pgx.Conn) error {
		result := conn.PgConn().ExecParams(ctx, sql, [][]byte{[]byte(id), []byte(secondary)}, nil, nil, nil).Read()
		found = result.Rows
		return result.Err
	})
	if err != nil {
		return nil, nil, err
	}

	parsed, err := checkpoint.ParseSnapshot(string(found[0][0]))
	for i := range found {
		found[i] = found[i][1:]
	}
	if found[0][xminColumn] == nil {
		found = nil
	}
	return &parsed, found, err
}

// storedRow converts a result row of selectSQL, except for sameXID. The event is valid until the next call.
func (l *lookup) storedRow(values [][]byte) (stored storedRow, err error) {
	xmin, err := strconv.ParseUint(string(values[xminColumn]), 10, 32)
	if err != nil {
		return stored, fmt.Errorf("read xmin: %w", err)
	}

	stored.xmin = uint32(xmin)
	stored.pending = string(values[pendingColumn]) == "t"
	stored.large = string(values[largeColumn]) == "t"
	stored.laterCommand = string(values[cminColumn]) != "0"
	stored.commandLost = string(values[xmaxColumn]) != "0"
	stored.event, stored.fault, err = l.decode(values)
	return stored, err
}

// decode converts a result row of selectSQL. The event is valid until the next call.
func (l *lookup) decode(values [][]byte) (*outbox.Event, *decoder.RowError, error) {
	large := string(values[largeColumn]) == "t"
	ev, err := l.rows.Row(values[firstEventColumn:], large)
	fault, ok := errors.AsType[*decoder.RowError](err)
	if err != nil && !ok {
		return nil, nil, err
	}

	if large {
		ev.Size = l.deps.RowLimit + 1
	}
	return ev, fault, nil
}
