package sink

import (
	"fmt"
	"sync"
	"testing"
	"time"

	"walrelay/router"
)

// A recreated topic has a new id, for which kgo would fail records forever. The producer must
// replace the client without losing a record.
func TestRecreatedTopic(t *testing.T) {
	t.Parallel()
	k := anyKafka(t)
	p := start(t, k, nil)
	topic := name(t, "again")
	p.send(0, topic, "k", "old")
	p.acks.wait(t, 1)
	k.delete(t, topic)

	// Produce until the client is replaced, as successive sessions would.
	token := uint64(1)
	for p.log.count("kafka client replaced") == 0 {
		p.send(token, topic, "k", fmt.Sprint(token))
		token++
		failed := p.acks.wait(t, int(token))
		if err := failed[token-1]; err != nil && Classify(err) != Topic {
			t.Fatalf("token %d: %v", token-1, err)
		}
	}

	const n = 10
	first := token
	for ; token < first+n; token++ {
		p.send(token, topic, "k", fmt.Sprint(token))
	}

	failed := p.acks.wait(t, int(token))
	for ; first < token; first++ {
		if failed[first] != nil {
			t.Errorf("token %d: %v", first, failed[first])
		}
	}

	acked := int(token) - len(failed) - 1 // minus the record sent before the deletion
	if end := k.end(t, topic); int(end) > acked || end < n {
		t.Errorf("%d records on the new topic, %d acknowledged since", end, acked)
	}
}

// The test imitates the relay: after a failure it restarts at the first unacknowledged record. On
// the recreated topic each key's sequence must be complete from its first record on.
func TestTopicDeletedUnderLoad(t *testing.T) {
	t.Parallel()
	k := anyKafka(t)
	p := start(t, k, func(c *Config) { c.TopicPartitions = 3 })
	topic := name(t, "load")
	k.create(t, topic, 3, nil)
	const keys, total, deleteAt = 10, 12_000, 3_000
	deleted := make(chan struct{})
	var deleteOnce sync.Once
	sessions := 0
	for prefix := 0; prefix < total; sessions++ {
		session := &session{first: prefix, acked: make([]bool, total)}
		for next := prefix; next < total && !session.failed(); next++ {
			if next == deleteAt {
				deleteOnce.Do(func() { go func() { defer close(deleted); k.delete(t, topic) }() })
			}
			if next == total-1000 && sessions == 0 {
				// Delay the last 1000 records until the broker has applied the deletion.
				<-deleted
				for !session.failed() && k.exists(t, topic) {
					time.Sleep(5 * time.Millisecond)
				}
			}

			e := p.Acquire()
			e.Record = router.Record{Topic: topic, Key: fmt.Append(nil, "k", next%keys), Value: fmt.Append(nil, next/keys)}
			if err := p.Send(t.Context(), e, session, uint64(next)); err != nil {
				t.Fatal(err)
			}
		}

		if err := p.Flush(t.Context()); err != nil {
			t.Fatal(err)
		}
		prefix = session.prefix()
	}

	<-deleted
	t.Logf("%d sessions", sessions)
	if sessions < 2 {
		t.Fatal("no record failed although its topic was deleted")
	}

	got := k.read(t, topic, int(k.end(t, topic)))
	last := make(map[string]int)
	for _, records := range got {
		for _, r := range records {
			var n int
			if _, err := fmt.Sscan(string(r.Value), &n); err != nil {
				t.Fatal(err)
			}
			before, seen := last[string(r.Key)]
			if seen && n > before+1 {
				t.Fatalf("key %s: %d after %d", r.Key, n, before)
			}
			last[string(r.Key)] = max(n, before)
		}
	}

	for i := range keys {
		if key := fmt.Sprint("k", i); last[key] != total/keys-1 {
			t.Errorf("key %s ends with %d, want %d", key, last[key], total/keys-1)
		}
	}
}

func (k *kafka) exists(t *testing.T, topic string) bool {
	t.Helper()
	topics, err := k.admin.ListTopics(t.Context(), topic)
	if err != nil {
		t.Fatal(err)
	}
	return topics.Has(topic)
}

// session is an Acker that knows its acknowledged prefix, as the relay's tracker does.
type session struct {
	mu    sync.Mutex
	first int
	acked []bool
	err   error
}

func (s *session) Acked(token uint64, err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.err == nil {
		s.err = err
	}
	s.acked[token] = err == nil
}

func (s *session) failed() bool { return s.Failure() != nil }

func (s *session) Failure() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.err
}

func (s *session) prefix() int {
	s.mu.Lock()
	defer s.mu.Unlock()
	n := s.first
	for n < len(s.acked) && s.acked[n] {
		n++
	}
	return n
}
