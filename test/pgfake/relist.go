package pgfake

import (
	"errors"
	"math"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/jackc/pgx/v5/pgtype"

	"walrelay/postgres/shard"
)

// Each slotRow above listRow is a chunk of the list of an initial snapshot. Its text holds row numbers.
const (
	listRow   = 131072
	listChunk = 100 // fewer than the relay stores, so that short scenarios have several chunks
)

// CandidatesSQL returns the id, the event id and the transaction id of the pending rows without a dead
// letter, in the snapshot of the transaction. Its parameter names the shard, like walrelay_state.outbox.
const CandidatesSQL = "/* walrelay:candidates */ SELECT $1"

// relisting registers the statements with which walrelay slot recover lists rows, and a relay publishes them.
func (s *Server) relisting() {
	const text, int4, int8, oid, boolean = pgtype.TextOID, pgtype.Int4OID, pgtype.Int8OID, pgtype.OIDOID, pgtype.BoolOID
	s.Handle(Statement{
		Match: Tagged("transactions"), Columns: []Column{{"xmax", int8}, {"at", int8}, {"xmin", int8}, {"lsn", pgLSN}},
		Run: func(*Call) ([][]any, error) {
			snapshot := s.Snapshot()
			insert, _ := s.LSN()
			return [][]any{{int64(snapshot.Xmax), time.Now().Unix(), int64(snapshot.Xmin), insert.String()}}, nil
		},
	})

	s.Handle(Statement{Match: Tagged("snapshot-check"), Params: []uint32{oid}, Columns: []Column{{"readable", boolean}, {"filtered", boolean}},
		Run: func(*Call) ([][]any, error) { return [][]any{{true, false}}, nil }})
	s.Handle(Statement{Match: Tagged("candidates"), Columns: []Column{{"id", text}, {"event_id", pgtype.UUIDOID}, {"xid", int8}}, Run: s.onList(s.candidates)})
	s.Handle(Statement{Match: Tagged("snapshot-cancel"), Params: []uint32{text}, Run: s.onList(s.cancelList)})
	s.Handle(Statement{Match: Tagged("snapshot-add"), Params: []uint32{text, int4, oid, pgtype.TextArrayOID}, Run: s.onList(s.addToList)})
	s.Handle(Statement{Match: Tagged("snapshot-sort"), Params: []uint32{text, oid}, Columns: []Column{{"rows", int8}, {"ids", int8}}, Run: s.onList(s.sortList)})
	s.Handle(Statement{Match: Tagged("snapshot-chunk"), Params: []uint32{text}, Columns: []Column{{"shard", int4}, {"snapshot", text}},
		Run: s.onList(s.nextChunk)})
	s.Handle(Statement{Match: Tagged("snapshot-progress"), Params: []uint32{text, int4, pgtype.TextArrayOID, pgtype.TextArrayOID},
		Run: s.onList(s.removeFromList)})
}

// onList calls f with the server locked, and with the shard that the first argument names.
func (s *Server) onList(f func(*Call, shard.ID) ([][]any, error)) func(*Call) ([][]any, error) {
	return func(c *Call) ([][]any, error) {
		owner, err := c.stateOwner()
		if err == nil && strings.Contains(c.SQL, "written AS") {
			err = s.awaitState(c)
		}
		if err != nil {
			return nil, err
		}

		s.mu.Lock()
		defer s.mu.Unlock()
		return f(c, owner)
	}
}

func (s *Server) candidates(c *Call, owner shard.ID) (rows [][]any, _ error) {
	if c.Conn.frozen == nil {
		return nil, &Error{Code: "25P01", Message: "pgfake: the candidates are read outside a snapshot"}
	}
	for _, r := range c.Conn.frozen.open {
		if !r.deadLettered && ShardOf(r.key(), owner.Count) == owner {
			rows = append(rows, []any{r.id(), [16]byte(r.EventID), int64(r.txn.XID)})
		}
	}
	return rows, nil
}

// chunksLocked returns the unfinished chunks, in order.
func (s *Server) chunksLocked(owner shard.ID) (chunks []slotRow) {
	for _, column := range s.slotShardsLocked() {
		if r := s.slotRowLocked(owner, column); column > listRow && r.text != "" {
			chunks = append(chunks, r)
		}
	}
	return chunks
}

// Listed returns the numbers of the rows that an initial snapshot or a recovery has yet to publish.
func (s *Server) Listed() map[int64]bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	listed := make(map[int64]bool)
	for _, owner := range shard.All(s.cfg.Shards) {
		for _, chunk := range s.chunksLocked(owner) {
			for _, n := range chunk.numbers() {
				listed[n] = true
			}
		}
	}
	return listed
}

func (r slotRow) numbers() (all []int64) {
	for field := range strings.FieldsSeq(r.text) {
		n, _ := strconv.ParseInt(field, 10, 64) // writeChunk has formatted it
		all = append(all, n)
	}
	return all
}

// writeChunk replaces a chunk when the transaction commits.
func (s *Server) writeChunk(c *Call, owner shard.ID, column int32, numbers []int64) {
	r := slotRow{owner: owner, shard: column}
	for _, n := range numbers {
		r.text += strconv.FormatInt(n, 10) + " "
	}

	c.Conn.atEnd(func(commit bool) {
		if commit {
			r.end = s.writeOtherLocked(true)
			s.slotRows = append(s.slotRows, r)
		}
	})
}

func (s *Server) cancelList(c *Call, owner shard.ID) ([][]any, error) {
	for _, r := range s.chunksLocked(owner) {
		s.writeChunk(c, owner, r.shard, nil)
	}
	c.Conn.listed = make(map[int64]bool)
	return nil, nil
}

func (s *Server) addToList(c *Call, _ shard.ID) ([][]any, error) {
	numbers, err := c.numbersOf(3)
	for _, n := range numbers {
		c.Conn.listed[n] = true
	}
	return nil, err
}

func (s *Server) sortList(c *Call, owner shard.ID) ([][]any, error) {
	var numbers []int64
	for _, r := range s.table.lowest(math.MaxInt) {
		if c.Conn.listed[r.ID] {
			numbers = append(numbers, r.ID)
			r.listed = true
		}
	}

	column := int32(listRow)
	for chunk := range slices.Chunk(numbers, listChunk) {
		column++
		s.writeChunk(c, owner, column, chunk)
	}
	return [][]any{{int64(len(numbers)), int64(len(numbers))}}, nil
}

func (s *Server) nextChunk(_ *Call, owner shard.ID) ([][]any, error) {
	chunks := s.chunksLocked(owner)
	if len(chunks) == 0 {
		return nil, nil
	}

	var ids []string
	for _, n := range chunks[0].numbers() {
		r := &Row{ID: n}
		if stored := s.table.rows[n]; stored != nil {
			r = &stored.Row
		}
		ids = append(ids, strconv.Quote(s.cfg.Keys.ID(r)))
	}
	return [][]any{{chunks[0].shard, "{" + strings.Join(ids, ",") + "}"}}, nil
}

// removeFromList removes the given rows from a chunk, or all if none are given. With event ids, those must match too.
func (s *Server) removeFromList(c *Call, owner shard.ID) ([][]any, error) {
	var column int32
	var numbers []int64
	var events [][16]byte
	var errs []error
	for i, dst := range []any{&column, &numbers, &events}[:c.NArgs()-1] {
		errs = append(errs, c.Scan(i+1, dst))
	}

	s.writeChunk(c, owner, column, slices.DeleteFunc(s.slotRowLocked(owner, column).numbers(), func(n int64) bool {
		i := slices.Index(numbers, n)
		r := s.table.rows[n]
		return c.NArgs() == 2 || i >= 0 && (c.NArgs() == 3 || r != nil && r.EventID == events[i])
	}))
	return nil, errors.Join(errs...)
}
