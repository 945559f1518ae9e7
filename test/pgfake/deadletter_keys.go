package pgfake

import (
	"cmp"
	"iter"
	"slices"
	"strings"
)

// scope is what a dead letter blocks: one key or all keys, on one topic or, if that is empty, on all.
type scope struct {
	topic, key string
	allKeys    bool
}

func (l *deadLetter) scope() scope { return scope{l.topic, l.key, l.unknown} }

func (l *deadLetter) setKey(key *string) {
	l.key = ""
	l.keyless = key == nil
	if key != nil {
		l.key = *key
	}
}

func (l *deadLetter) storedKey() any {
	if l.keyless {
		return nil
	}
	return l.key
}

// blocks reports whether the dead letter blocks later ones.
func (l *deadLetter) blocks() bool {
	return l.reason == "poison" && l.request != "retry" && (!l.keyless || l.unknown)
}

// blockers is a set of dead letters that block later ones.
type blockers struct {
	scopes   map[scope]bool
	anyTopic map[scope]bool // the same, without their topics
}

func newBlockers() blockers { return blockers{map[scope]bool{}, map[scope]bool{}} }

func (b blockers) add(l *deadLetter) {
	b.scopes[l.scope()] = true
	b.anyTopic[scope{"", l.key, l.unknown}] = true
}

func (b blockers) block(l *deadLetter) bool {
	if l.topic == "" {
		return !l.keyless && (b.anyTopic[scope{key: l.key}] || b.anyTopic[scope{allKeys: true}])
	}
	return !l.keyless && (b.scopes[scope{topic: l.topic, key: l.key}] || b.scopes[scope{key: l.key}] || b.blockTopic(l.topic))
}

func (b blockers) blockTopic(topic string) bool {
	return b.scopes[scope{topic: topic, allKeys: true}] || b.scopes[scope{allKeys: true}]
}

func (s *Server) blockedKeys(c *Call) ([][]any, error) {
	var diverted []string
	if err := c.Scan(2, &diverted); err != nil {
		return nil, err
	}

	s.mu.Lock()
	defer s.mu.Unlock()
	var rows [][]any
	for _, l := range s.selectedLocked(c) {
		if (l.reason != "paused" || l.topic == "") && (!l.keyless || l.unknown) && !slices.Contains(diverted, l.topic) {
			rows = append(rows, []any{l.topic, l.storedKey(), cmp.Or(l.position, "0/0/0"), l.blocks()})
		}
	}
	return rows, nil
}

// unblocking lists the streamed poison rows that block no key.
func (s *Server) unblocking(c *Call) ([][]any, error) {
	blocksKeys := containsSQL(c.SQL, "letter_key IS NULL")
	s.mu.Lock()
	defer s.mu.Unlock()

	var rows [][]any
	for _, l := range s.selectedLocked(c) {
		if l.reason == "poison" && (l.keyless || !blocksKeys) {
			rows = append(rows, []any{l.of.id(), [16]byte(l.of.EventID), cmp.Or(l.position, "0/0/0"), nil})
		}
	}
	return rows, nil
}

// unblockedLocked yields the dead-lettered rows that may be published now. It is lazy, because a poll needs only one batch of them.
func (s *Server) unblockedLocked(c *Call, paused []string) iter.Seq[*row] {
	return func(yield func(*row) bool) {
		earlier := newBlockers()
		blocksKeys := strings.Contains(c.SQL, "jsonb_object_agg")
		owns := c.shard()
		for _, l := range s.deadLettered {
			switch {
			case l.gone != 0, !owns(l.of.key()):
			case l.reason == "poison" && l.request != "retry":
				if blocksKeys && l.blocks() {
					earlier.add(l)
				}
			case slices.Contains(paused, l.topic), l.request == "discard", earlier.block(l):
			case !yield(l.of):
				return
			}
		}
	}
}

// publishable returns the topics and the number of the dead letters that may be published now.
func (s *Server) publishable(c *Call) ([][]any, error) {
	var paused []string
	if err := c.Scan(2, &paused); err != nil {
		return nil, err
	}

	s.mu.Lock()
	defer s.mu.Unlock()
	free := map[*row]bool{}
	topics := []string{}

	for r := range s.unblockedLocked(c, paused) {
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
	return slices.DeleteFunc(s.unresolvedLocked(), func(l *deadLetter) bool { return !owns(l.of.key()) })
}
