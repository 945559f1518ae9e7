package pgfake

import (
	"slices"
	"strings"
)

// orderingKey returns the dead letter's topic and key.
func (l *deadLetter) orderingKey() [2]string { return [2]string{l.topic, l.key} }

// letterTopics returns, for each waiting dead letter, its stored topic and the outbox columns from
// which the relay computes a topic.
func (s *Server) letterTopics(c *Call) ([][]any, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	var rows [][]any
	for _, l := range s.selectedLocked(c) {
		rows = append(rows, []any{l.route()})
	}
	return rows, nil
}

// route returns the stored topic followed by the columns from which it is derived.
func (l *deadLetter) route() []*string {
	topic := &l.topic
	if l.topic == "" {
		topic = nil
	}
	return []*string{topic, l.of.Topic, &l.of.AggregateType, &l.of.EventType}
}

func (s *Server) routeLetters(c *Call) ([][]any, error) {
	var was [4][]*string
	var topics []string
	for i, dst := range []any{&was[0], &was[1], &was[2], &was[3], &topics} {
		if err := c.Scan(i, dst); err != nil {
			return nil, err
		}
	}
	to := map[*deadLetter]string{}
	match := func(l *deadLetter) bool {
		for i, topic := range topics {
			same := true
			for k, now := range l.route() {
				same = same && (now == nil) == (was[k][i] == nil) && (now == nil || *now == *was[k][i])
			}
			if same {
				to[l] = topic
				return true
			}
		}
		return false
	}
	return s.change(c, "UPDATE", match, func(l *deadLetter) { l.topic = to[l] })
}

func (s *Server) blockedKeys(c *Call) ([][]any, error) {
	var diverted []string
	if err := c.Scan(0, &diverted); err != nil {
		return nil, err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	first := map[[2]string]string{}
	for _, l := range s.selectedLocked(c) {
		place := "0/0"
		if _, p, ok := strings.Cut(l.position, "/"); ok {
			place = p
		}
		if p, ok := first[l.orderingKey()]; l.reason != "paused" && !slices.Contains(diverted, l.topic) && (!ok || place < p) {
			first[l.orderingKey()] = place
		}
	}
	var rows [][]any
	for orderingKey, place := range first {
		rows = append(rows, []any{orderingKey[0], orderingKey[1], place})
	}
	return rows, nil
}

// unblockedLocked returns the dead-lettered rows that may be published now.
func (s *Server) unblockedLocked(c *Call, paused []string) []*row {
	stuck := map[[2]string]bool{}
	var free []*row
	for _, l := range s.selectedLocked(c) {
		switch {
		case l.reason == "poison" && l.request != "retry":
			stuck[l.orderingKey()] = true
		case slices.Contains(paused, l.topic), l.request == "discard":
		case !stuck[l.orderingKey()] && !stuck[[2]string{"", l.key}]:
			free = append(free, l.of)
		}
	}
	return free
}

// publishable returns the topics and the number of the dead letters that may be published now.
func (s *Server) publishable(c *Call) ([][]any, error) {
	var paused []string
	if err := c.Scan(0, &paused); err != nil {
		return nil, err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	free, topics := map[*row]bool{}, []string{}
	for _, r := range s.unblockedLocked(c, paused) {
		free[r] = true
	}
	for _, l := range s.selectedLocked(c) {
		if free[l.of] && l.topic != "" && !slices.Contains(topics, l.topic) {
			topics = append(topics, l.topic)
		}
	}
	return [][]any{{topics, int64(len(free))}}, nil
}

// selectedLocked returns the unresolved dead letters of the statement's shard.
func (s *Server) selectedLocked(c *Call) []*deadLetter {
	owns := c.shard()
	return slices.DeleteFunc(s.unresolvedLocked(), func(l *deadLetter) bool { return !owns(l.key) })
}
