package pgfake

import (
	"slices"
	"time"

	"walrelay/outbox"
)

// writeDeadLetters inserts dead letters and marks or deletes their outbox rows. It stops at the
// first row that is missing or not yet visible.
func (s *Server) writeDeadLetters(c *Call) ([][]any, error) {
	var ids []int64
	var uuids [][16]byte
	var reasons, topics, positions, codes, records []string
	var keys []*string
	for i, dst := range map[int]any{0: &ids, 1: &uuids, 2: &reasons, 3: &topics, 4: &positions, 5: &codes, 7: &records, 8: &keys} {
		if err := c.Scan(i, dst); err != nil {
			return nil, err
		}
	}

	s.mu.Lock()
	streamed := map[outbox.EventID]*row{}
	if slices.ContainsFunc(records, func(r string) bool { return r != "" }) {
		streamed = s.removedLocked(slices.Min(ids), slices.Max(ids))
	}
	if err := c.Conn.waitLocked(func() bool { return !s.table.locked }); err != nil {
		s.mu.Unlock()
		return nil, err
	}

	ready := len(ids)
	keep := Tagged("hold-kept")(c.SQL)
	var made []*deadLetter
	reopened := map[*deadLetter]*deadLetter{} // the done dead letter whose place a new one takes
	for i, id := range ids {
		r, ok := s.table.rows[id]
		if records[i] != "" {
			r, ok = streamed[uuids[i]]
		}
		if !ok || !r.txn.shown || r.EventID != uuids[i] {
			ready = i
			break
		}

		again := r.everDeadLettered && slices.ContainsFunc(s.deadLettered, func(l *deadLetter) bool { return (l.gone == 0 || keep) && l.of == r })
		pending := r.marked.IsZero() || records[i] != "" // the WAL has the row as it was inserted
		if !again && (pending || keep || positions[i] != "" && containsSQL(c.SQL, "or w.position <> ''")) {
			l := &deadLetter{of: r, key: r.key(), reason: reasons[i], code: codes[i], topic: topics[i], position: positions[i], state: 1}
			if !shardCondition.MatchString(c.SQL) { // a shard stores the key that the server computes
				l.setKey(keys[i])
			}
			if done := s.unchangedDeadLetterLocked(r); done != nil && !keep && positions[i] == "" && containsSQL(c.SQL, "reopened as") {
				reopened[l] = done
			}

			made = append(made, l)
			r.deadLettered = true
			r.everDeadLettered = true
		}
	}

	c.Conn.atEnd(func(commit bool) {
		if !commit {
			s.forgetDeadLettersLocked(made)
		}
	})
	s.mu.Unlock()
	events, err := c.events(1)
	if err != nil {
		return nil, err
	}

	after := Mark
	if keep {
		after = Keep
	} else if containsSQL(c.SQL, "delete from") {
		after = Delete
	}

	required, err := c.requiredRows(9, len(ids))
	if err != nil {
		return nil, err
	}

	out, err := c.settle(ids[:ready], events[:ready], after, required)
	if err != nil {
		return nil, err
	}

	s.mu.Lock()
	defer s.mu.Unlock()
	for i := ready; i < len(ids); i++ {
		r, ok := s.table.rows[ids[i]]
		switch {
		case !ok || !r.txn.shown || r.EventID != events[i]:
			out.Absent = append(out.Absent, i)
		case !r.marked.IsZero() && (after == Mark || after == Delete && c.reportsMarked()):
			out.Marked = append(out.Marked, i)
		default:
			out.Locked = append(out.Locked, i)
		}
	}

	c.Conn.atEnd(func(commit bool) {
		if !commit {
			return
		}

		var end lsn // the dead letters commit at the same LSN as the update of their outbox rows
		for _, l := range made {
			end = max(end, l.of.settled)
		}
		if end == 0 && len(made) > 0 {
			end = s.writeOtherLocked(true)
		}

		for _, l := range made {
			l.made = end
			if done := reopened[l]; done != nil {
				l.made = done.made
				l.reopened = end
				l.goneBefore = done.gone
				l.state = done.state + 1
				l.copied = done.copied
				*done = *l
			} else {
				s.deadLettered = append(s.deadLettered, l)
			}
		}
	})
	return out.rows(), nil
}

// unchangedDeadLetterLocked returns the row's last dead letter, if that is done and the row has not changed since.
func (s *Server) unchangedDeadLetterLocked(r *row) *deadLetter {
	if !r.everDeadLettered {
		return nil
	}
	for _, l := range slices.Backward(s.deadLettered) {
		if l.of == r && l.gone > r.changed {
			return l
		}
	}
	return nil
}

// forgetDeadLettersLocked undoes what dead letters that were rolled back have left on their rows.
func (s *Server) forgetDeadLettersLocked(deadLetters []*deadLetter) {
	for _, undone := range deadLetters {
		undone.of.deadLettered = slices.ContainsFunc(s.deadLettered, func(l *deadLetter) bool { return l.of == undone.of })
	}
}

// removedLocked returns the rows in a range of ids that exist only in the WAL.
func (s *Server) removedLocked(first, last int64) map[outbox.EventID]*row {
	rows := map[outbox.EventID]*row{}
	for _, e := range s.wal.entries {
		if e.kind != entryCommit {
			continue
		}
		for _, r := range e.txn.rows {
			if r.ID >= first && r.ID <= last && r.gone != present {
				rows[r.EventID] = r
			}
		}
	}
	return rows
}

// DeadLetterRow dead-letters a pending row as poison and marks it, as a relay would.
func (s *Server) DeadLetterRow(id int64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	r := s.table.rows[id]
	r.deadLettered = true
	r.everDeadLettered = true
	s.deadLettered = append(s.deadLettered, &deadLetter{of: r, key: r.key(), reason: "poison", state: 1, made: s.writeOtherLocked(true)})
	s.settleLocked([]*row{r}, Mark, time.Now(), true)
}
