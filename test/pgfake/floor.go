package pgfake

import (
	"math"
	"slices"
	"strconv"

	"github.com/jackc/pgx/v5/pgtype"
)

// sequenceOID is the OID and the filenode of the outbox's identity sequence, which is never altered.
const sequenceOID uint32 = 16383

// orderedSequence returns the sequence from which all row ids come, or 0.
func (s *Server) orderedSequence() uint32 {
	if s.cfg.Keys.numbered() {
		return sequenceOID
	}
	return 0
}

// handleFloor registers the statements with which a polling relay finds the ids that it can skip.
func (s *Server) handleFloor() {
	const int8, oid = pgtype.Int8OID, pgtype.OIDOID
	s.Handle(Statement{
		Match: Tagged("last-id"), Params: []uint32{oid, pgtype.TextOID, oid, int8}, Columns: []Column{{"filenode", oid}, {"last", int8}},
		Run: func(*Call) ([][]any, error) {
			s.mu.Lock()
			defer s.mu.Unlock()
			return [][]any{{sequenceOID, s.table.nextID - 1}}, nil
		},
	})

	s.Handle(Statement{
		Match: Tagged("table-writers"), Params: []uint32{oid, oid},
		Columns: []Column{{"writers", pgtype.TextArrayOID}, {"prepared", pgtype.BoolOID}}, Run: s.tableWriters,
	})
	s.Handle(Statement{
		Match: Tagged("first-pending"), Params: []uint32{int8, oid},
		Columns: []Column{{"before", int8}, {"first", int8}, {"after", int8}}, Run: s.firstPending,
	})
}

// tableWriters lists the transactions that have drawn ids and are not visible yet.
func (s *Server) tableWriters(*Call) ([][]any, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	var writers []string
	for xid, tx := range s.running {
		if slices.ContainsFunc(tx.txn.rows, func(r *row) bool { return r.Relation == "" }) {
			writers = append(writers, strconv.FormatUint(xid, 10))
		}
	}
	return [][]any{{writers, false}}, nil
}

// firstPending returns the lowest pending id from $1 on, between two counts of the pages read.
func (s *Server) firstPending(c *Call) ([][]any, error) {
	var from int64
	if err := c.Scan(0, &from); err != nil {
		return nil, err
	}
	if err := s.await(c); err != nil {
		return nil, err
	}

	s.mu.Lock()
	defer s.mu.Unlock()
	first := int64(math.MaxInt64)
	pages := int64(1)
	owns := c.shard()
	if s.cfg.OldSnapshot {
		pages = 100_000
	}

	for r := range s.table.open(true) {
		if r.ID >= from && owns(r.key()) {
			first = r.ID
			break
		}
	}
	return [][]any{{int64(0), first, pages}}, nil
}
