package pgfake

import (
	"slices"

	"github.com/jackc/pgx/v5/pgtype"
)

// awaitsTopic reports whether the dead letter waits only for a missing topic or ACL.
func (l *deadLetter) awaitsTopic() bool {
	return l.reason == "poison" && l.code == "topic" && l.request == "" && l.topic != ""
}

// awaitedTopics registers the statements with which the relay retries such dead letters.
func (s *Server) awaitedTopics() {
	const int8 = pgtype.Int8OID
	s.Handle(Statement{Match: Tagged("awaited-topics"), Columns: []Column{{"letter_topic", pgtype.TextOID}}, Run: func(c *Call) ([][]any, error) {
		s.mu.Lock()
		defer s.mu.Unlock()
		var rows [][]any
		seen := map[string]bool{}
		for _, l := range s.selectedLocked(c) {
			if l.awaitsTopic() && !seen[l.topic] {
				seen[l.topic] = true
				rows = append(rows, []any{l.topic})
			}
		}
		return rows, nil
	}})

	s.Handle(Statement{Match: Tagged("retry-topics"), Params: []uint32{int8, int8, pgtype.TextArrayOID}, Run: func(c *Call) ([][]any, error) {
		var topics []string
		if err := c.Scan(2, &topics); err != nil {
			return nil, err
		}
		match := func(l *deadLetter) bool { return l.awaitsTopic() && slices.Contains(topics, l.topic) }
		return s.change(c, "UPDATE", match, func(l *deadLetter) { l.request = "retry" })
	}})

	s.Handle(Statement{Match: Tagged("notify-request"), Params: []uint32{pgtype.TextOID, pgtype.TextOID}, Run: func(c *Call) ([][]any, error) {
		s.mu.Lock()
		defer s.mu.Unlock()
		c.Conn.atEnd(func(commit bool) {
			for listener := range s.conns {
				listener.notified = listener.notified || commit && listener.listens != ""
			}
		})
		return nil, nil
	}})
}
