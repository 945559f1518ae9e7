package pgfake

import (
	"strconv"

	"walrelay/outbox"
)

// Copies returns the events recorded as copied to the dead-letter topic, and how many await a copy.
func (s *Server) Copies() (done []outbox.EventID, waiting int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, l := range s.deadLettered {
		if l.copied > 0 {
			done = append(done, l.of.EventID)
		}
		if l.uncopied() {
			waiting++
		}
	}
	return done, waiting
}

func (l *deadLetter) uncopied() bool { return l.copied != l.state && l.reason != "paused" }

// uncopied returns a batch of dead letters that need a copy, numbered by their index.
func (s *Server) uncopied(c *Call) ([][]any, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	var rows [][]any
	for i, l := range s.deadLettered {
		if l.uncopied() && len(rows) < 10 {
			values := projectionOf(c.SQL).values(c.Conn, l.of, false)
			rows = append(rows, append(values, false, int64(i), strconv.Itoa(l.state), l.reason, l.topic, nil, nil, l.position))
		}
	}
	return rows, nil
}

func (s *Server) noteCopied(c *Call) ([][]any, error) {
	var numbers, states []string
	for i, dst := range []any{&numbers, &states} {
		if err := c.Scan(i, dst); err != nil {
			return nil, err
		}
	}

	s.mu.Lock()
	defer s.mu.Unlock()
	c.Tag = "UPDATE " + strconv.Itoa(len(numbers))
	c.Conn.atEnd(func(commit bool) {
		if !commit {
			return
		}

		s.writeOtherLocked(true)
		for i, number := range numbers {
			n, _ := strconv.Atoi(number)
			state, _ := strconv.Atoi(states[i])
			if n < len(s.deadLettered) { // a restore may have removed the dead letter
				s.deadLettered[n].copied = state
			}
		}
	})
	return nil, nil
}
