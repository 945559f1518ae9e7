package pgfake

import (
	"encoding/binary"
	"encoding/json"
	"math"

	"github.com/jackc/pgx/v5/pgtype"

	"walrelay/postgres/shard"
)

// MessagePrefix is the prefix of the logical messages that a Row with Message set is written as.
const MessagePrefix = "outbox"

// emitLocked turns a row into a logical message that ends at end. The relay takes its row id from there.
func (s *Server) emitLocked(r *row, end lsn) {
	r.lsn = end
	r.ID = int64(end)
	r.streamed = true
	r.Deleted = true
	if r.keys == Integer {
		r.ID = r.ID%math.MaxInt32 + 1
	}
	if r.keys == UUID {
		s.numbers.Store(r.EventID, r.ID)
	}
}

// appendMessage appends the row as a JSON object, in a transactional Message.
func (r *row) appendMessage(out []byte) []byte {
	content := []byte{'{'}
	for _, col := range r.shape.columns {
		text, null := r.appendText(nil, col.name)
		if col.name == "id" && r.keys != UUID {
			continue
		}
		if null {
			text = []byte("null")
		} else if col.oid != pgtype.JSONBOID && col.oid != pgtype.Int4OID {
			text, _ = json.Marshal(string(text))
		}
		content = append(append(append(content, `"`+col.name+`":`...), text...), ',')
	}
	content[len(content)-1] = '}'
	return message(out, r.lsn, func(b []byte) []byte { return append(b, LogicalMessage(MessagePrefix, r.lsn, content)...) })
}

// LogicalMessage encodes a transactional Message, for Tx.Raw.
func LogicalMessage(prefix string, at lsn, content []byte) []byte {
	b := append(append(binary.BigEndian.AppendUint64([]byte{'M', 1}, uint64(at)), prefix...), 0)
	return append(binary.BigEndian.AppendUint32(b, uint32(len(content))), content...)
}

// messagesRow is the row of walrelay_state that records the outbox's messages.
const messagesRow = 65794

// messageChecks handles the statements about logical messages. There is no outbox_emit.
func (s *Server) messageChecks() {
	const text, boolean, oid = pgtype.TextOID, pgtype.BoolOID, pgtype.OIDOID
	noRows := func(*Call) ([][]any, error) { return nil, nil }
	s.Handle(Statement{
		Match: Tagged("message-columns"), Params: []uint32{oid, text}, Run: noRows,
		Columns: []Column{{"name", text}, {"not_null", boolean}, {"generated", boolean}, {"initial", text}, {"computed", boolean}},
	})

	s.Handle(Statement{
		Match: Tagged("emitters"), Params: []uint32{text, text, text}, Run: noRows,
		Columns: []Column{{"signature", text}, {"owner", text}, {"prefix", text}},
	})

	s.Handle(Statement{
		Match: Tagged("other-emitter"), Params: []uint32{text, text, text, text}, Columns: []Column{{"name", text}},
		Run: func(*Call) ([][]any, error) { return [][]any{{""}}, nil },
	})

	s.Handle(Statement{
		Match: Tagged("messages-read"), Params: []uint32{text, oid}, Columns: []Column{{"shard", pgtype.Int4OID}, {"snapshot", text}},
		Run: func(*Call) ([][]any, error) {
			s.mu.Lock()
			defer s.mu.Unlock()
			if r := s.slotRowLocked(shard.ID{}, messagesRow); r.end != 0 && s.catalog.StateTable {
				return [][]any{{r.shard, r.text}}, nil
			}
			return nil, nil
		},
	})
}
