package pgfake

import (
	"encoding/json"
	"time"

	"github.com/jackc/pgx/v5/pgtype"
)

// pauses models the pause columns of walrelay_state. They survive a failover or restore.
type pauses struct {
	since map[string]time.Time // by topic; the empty topic is the whole relay
	seen  map[string]bool      // the shards that have acknowledged the last change; nil before the first
}

// SetPaused is walrelay pause or walrelay resume. An empty topic selects the whole relay.
func (s *Server) SetPaused(topic string, paused bool) {
	defer s.Notify()
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.pauses.since, topic)
	if paused {
		s.pauses.since[topic] = time.Now()
	}
	s.pauses.seen = make(map[string]bool)
	s.writeOtherLocked(true)
}

// PauseAcknowledged reports whether the topic, or the whole relay, is paused and every leader has
// acknowledged that.
func (s *Server) PauseAcknowledged(topic string) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return len(s.pauses.seen) == max(1, s.cfg.Shards) && !s.pauses.since[topic].IsZero()
}

func (s *Server) handlePauses() {
	s.pauses.since = make(map[string]time.Time)
	s.Handle(Statement{
		Match: Tagged("paused"), Params: []uint32{pgtype.TextOID},
		Columns: []Column{{"paused_at", pgtype.TimestamptzOID}, {"paused_topics", pgtype.JSONBOID}, {"pause_asked", pgtype.BoolOID}},
		Run:     s.readPauses,
	})

	s.Handle(Statement{Match: Tagged("hear"), Params: []uint32{pgtype.TextOID}, Run: func(c *Call) ([][]any, error) {
		var shard string
		if err := c.Scan(0, &shard); err != nil {
			return nil, err
		}
		if err := s.awaitState(c); err != nil {
			return nil, err
		}

		s.mu.Lock()
		defer s.mu.Unlock()
		s.pauses.seen[shard] = true
		c.Tag = "UPDATE 1"
		s.writeOtherLocked(true)
		return nil, nil
	}})
}

func (s *Server) readPauses(c *Call) ([][]any, error) {
	var shard string
	if err := c.Scan(0, &shard); err != nil {
		return nil, err
	}

	s.mu.Lock()
	defer s.mu.Unlock()
	row := []any{nil, nil, s.pauses.seen != nil && !s.pauses.seen[shard]}
	topics := make(map[string]time.Time)
	for topic, since := range s.pauses.since {
		if topic == "" {
			row[0] = since
		} else {
			topics[topic] = since
		}
	}

	encoded, err := json.Marshal(topics)
	row[1] = string(encoded)
	return [][]any{row}, err
}
