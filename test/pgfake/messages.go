package pgfake

import (
	"encoding/binary"
	"encoding/json"
	"math"

	"github.com/jackc/pgx/v5/pgtype"
)

// MessagePrefix is the prefix of the logical messages that a Row with Message set is written as.
const MessagePrefix = "outbox"

// emitLocked turns a row into a logical message that ends at end. The relay takes its row id from there.
func (s *Server) emitLocked(r *row, end lsn) {
	r.lsn, r.ID, r.streamed, r.Deleted = end, int64(end), true, true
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

// messageChecks handles the query with which the relay checks that the table can describe messages.
func (s *Server) messageChecks() {
	s.Handle(Statement{
		Match: Tagged("not-null-domains"), Params: []uint32{pgtype.OIDOID}, Columns: []Column{{"attname", pgtype.TextOID}},
		Run: func(*Call) ([][]any, error) { return [][]any{{""}}, nil },
	})
}
