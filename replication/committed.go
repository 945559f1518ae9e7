package replication

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"hash/maphash"
	"slices"
	"strconv"
	"time"

	"github.com/jackc/pgx/v5"

	"walrelay/checkpoint"
	"walrelay/decoder"
	"walrelay/outbox"
	"walrelay/postgres"
)

// Some ORMs insert a row and fill it in before the commit, but the stream has only the insert. With RELAY_MODE=auto, the
// process therefore compares the first event of each type with its row. If they differ, or a later sample does (updateCheck),
// it reads every event of that type from the table.

const (
	// maxTypes bounds the memory and the queries if a writer puts an id into the type.
	maxTypes = 4096

	// visibilityWait is how long the first event of a type waits for its transaction to become visible. A commit
	// that waits for a synchronous standby can take any time, and must not stop a stream that needs no table.
	visibilityWait = 2 * time.Second

	// How long the lookup connection stays open after a comparison, and after reading an event of an updated type.
	comparedIdle = 500 * time.Millisecond
	rereadIdle   = time.Minute

	// refusedPauseFactor is the pause after a comparison that the server has refused, as a multiple of its duration or of a second.
	refusedPauseFactor = 5
)

// eventType is a hash of the aggregate type and the event type.
type eventType uint64

var typeSeed = maphash.MakeSeed()

func typeOf(ev *outbox.Event) eventType {
	return eventType(31*maphash.Bytes(typeSeed, ev.AggregateType) + maphash.Bytes(typeSeed, ev.EventType))
}

// typeState is what the comparisons have shown about a type.
type typeState uint8

const (
	unknownType  typeState = iota
	completeType           // an event has matched its row, or had none
	updatedType            // its events are read from the table
)

// typeChecks is what the process knows about the types. Only the stream goroutine uses it.
type typeChecks struct {
	states      map[eventType]typeState
	invisible   bool      // the last comparison has found its transaction invisible, even after visibilityWait
	pausedUntil time.Time // after the server has refused a comparison
	logged      bool      // that a type is updated
}

// useCommitted replaces the streamed row with the table's version, if the application has completed that after the insert.
func (s *session) useCommitted(r *streamedRow) error {
	types := &s.source.types
	if sampled := s.updates.differing.Load(); sampled != nil {
		s.updates.differing.Store(nil)
		s.rereadType(sampled.eventType, sampled.id)
	}

	kind := typeOf(r.event)
	state := types.states[kind]
	if state == completeType || (state == unknownType && len(types.states) >= maxTypes) {
		return nil
	}

	updated := state == updatedType
	if !updated && time.Now().Before(types.pausedUntil) {
		return nil
	}
	if s.decoder.Outdated() || s.decoder.RelationID() != s.info.TableOID || !r.id.IsComplete() {
		return nil // refresh has read the row, or the table cannot have it
	}

	stored, err := s.awaitCommitted(r.id, updated)
	if err != nil || stored.unknown {
		return err
	}

	differs := stored.event != nil && !stored.equals(r)
	switch {
	case !differs && !updated:
		types.states[kind] = completeType
	case differs && stored.mayBeCommitted(updated):
		r.event = stored.event
		r.fault = stored.fault
		s.window.KeepOrder(r.event)
		if stored.sameXID || stored.laterCommand { // otherwise the next event of the type decides
			s.rereadType(kind, r.id.ID())
		}
	}
	return nil
}

func (s *session) rereadType(kind eventType, row string) {
	types := &s.source.types
	if !types.logged {
		types.logged = true
		s.log.Info("the application completes rows after inserting them: events of those types are read from the table, with one query each", "row", row)
	}
	if types.states[kind] != unknownType || len(types.states) < maxTypes {
		types.states[kind] = updatedType
	}
}

// awaitCommitted reads the row once the table is not locked and the transaction is visible. Unless the row is required, the
// second wait is limited, and the stream continues if the server refuses the query or its connection.
func (s *session) awaitCommitted(row checkpoint.Row, required bool) (storedRow, error) {
	types := &s.source.types
	began := time.Now()
	idle := comparedIdle
	if required {
		idle = rereadIdle
	}
	s.lookup.keepFor(idle)

	for delay := retryMin; ; delay = min(2*delay, retryMax) {
		stored, err := s.lookup.readCommitted(row, s.txn.begin.XID)
		switch {
		case postgres.IsLockTimeout(err):
		case !required && isRefusal(err):
			if types.pausedUntil.IsZero() {
				s.log.Info("cannot compare events with their rows: publishing the inserted values", "error", err)
			}
			types.pausedUntil = time.Now().Add(refusedPauseFactor * max(time.Since(began), time.Second))
			s.lookup.close()
			return storedRow{unknown: true}, s.resumeReading()
		case err != nil:
			return stored, fmt.Errorf("compare row %s with the table: %w", row.ID(), err)
		case !stored.unknown, !required && (types.invisible || time.Since(began) >= visibilityWait):
			types.invisible = stored.unknown
			return stored, nil
		}

		due := make(chan struct{})
		time.AfterFunc(delay, func() { close(due) })
		if err := s.wait(func() bool { return false }, due); err != nil {
			return stored, err
		}
	}
}

// storedRow is the table's version of a streamed row.
type storedRow struct {
	event *outbox.Event // nil if the table has none
	fault *decoder.RowError

	unknown      bool // the inserting transaction is not visible yet, or the query was refused
	pending      bool
	large        bool // its payload was not read
	sameXID      bool // that transaction has written this version, outside a savepoint
	laterCommand bool // the transaction that has written this version had written before
	commandLost  bool // that is unknown, because an update that was rolled back, such as the dry run, resets cmin
}

// mayBeCommitted reports whether the inserting transaction may have left this version. A savepoint has its own transaction
// id, so SQL can tell it from a later transaction only if the update was that one's first write. In doubt, a pending row is
// what a poll would publish. Any other may have been erased after publishing.
func (v storedRow) mayBeCommitted(typeIsUpdated bool) bool {
	erased := !v.large && slices.Contains([]string{"", "{}", "null"}, string(v.event.Payload))
	return v.sameXID || (v.pending && !erased && (typeIsUpdated || v.laterCommand || v.commandLost))
}

func (v storedRow) equals(r *streamedRow) bool {
	a, b := v.event, r.event
	same := func(x, y []byte) bool { return bytes.Equal(x, y) && (x == nil) == (y == nil) }
	return (v.fault == nil) == (r.fault == nil) && same(a.Payload, b.Payload) && same(a.Headers, b.Headers) &&
		same(a.AggregateType, b.AggregateType) && same(a.AggregateID, b.AggregateID) && same(a.EventType, b.EventType) &&
		same(a.Topic, b.Topic) && same(a.PartitionKey, b.PartitionKey) && a.CreatedAt.Equal(b.CreatedAt) &&
		slices.EqualFunc(a.Columns, b.Columns, func(x, y outbox.Value) bool { return same(x.Text, y.Text) })
}

// readCommitted reads the row that transaction xid has inserted. It finds none if several rows have those keys.
func (l *lookup) readCommitted(row checkpoint.Row, xid uint32) (stored storedRow, err error) {
	if err := l.prepareReread(); err != nil {
		return stored, err
	}

	where := l.matchSQL(row)
	if model := l.info.Model; model.Keys.ID == model.Keys.SecondaryKey && !model.ReusableIDs() && model.IDArrayType() != "uuid[]" {
		where += fmt.Sprintf(" AND xmin = '%d'::xid", xid) // nothing else shows that the id was not reused
	}
	sql := "/* walrelay:committed-row */ SELECT pg_current_snapshot()::text, r.* FROM (SELECT) one LEFT JOIN (" + l.selectSQL(where, 2) + ") r ON true"

	var found [][][]byte
	id, secondary := row.Keys()
	err = l.Query(func(ctx context.Context, conn *pgx.Conn) error {
		result := conn.PgConn().ExecParams(ctx, sql, [][]byte{[]byte(id), []byte(secondary)}, nil, nil, nil).Read()
		found = result.Rows
		return result.Err
	})
	switch {
	case postgres.IsUnsendableValue(err), err == nil && len(found) != 1:
		return stored, nil
	case err != nil:
		return stored, err
	}

	snapshot, err := checkpoint.ParseSnapshot(string(found[0][0]))
	if err != nil {
		return stored, err
	}

	values := found[0][1:]
	stored.unknown = !snapshot.Sees(xid)
	if stored.unknown || values[xminColumn] == nil {
		return stored, nil
	}

	stored.pending = string(values[pendingColumn]) == "t"
	stored.large = string(values[largeColumn]) == "t"
	stored.sameXID = string(values[xminColumn]) == strconv.FormatUint(uint64(xid), 10)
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
		ev.Size = l.shared.RowLimit + 1
	}
	return ev, fault, nil
}
