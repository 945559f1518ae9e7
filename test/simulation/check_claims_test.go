package simulation

import (
	"slices"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"walrelay/outbox"
	"walrelay/test/pgfake"
)

// publication is what happens to an event of which an exactly-once relay reports that it was streamed and acknowledged.
type publication struct {
	read                       pgfake.Read
	err                        error
	answered, ended, committed bool
}

func (s *scene) claim(change func(*publication)) {
	s.setup.Exact = true
	e := s.event()
	h := hook{l: s.ledger, process: s.first}
	p := publication{read: pgfake.Read{Activity: acting(s.first)[0], FromWAL: true}, answered: true, ended: true, committed: true}
	change(&p)
	e.fate.Reads = []pgfake.Read{p.read}
	id := e.row.EventID
	r := &kgo.Record{Headers: []kgo.RecordHeader{{Key: "event_id", Value: []byte(id.String())}}}
	h.Received(id)
	h.Streamed(id)
	h.OnProduceRecordBuffered(r)
	h.OnBrokerRead(kgo.BrokerMetadata{}, int16(kmsg.EndTxn), 0, 0, 0, nil) // of the previous transaction
	if p.answered {
		h.OnProduceRecordUnbuffered(r, p.err)
	}
	if p.ended {
		h.OnBrokerRead(kgo.BrokerMetadata{}, int16(kmsg.EndTxn), 0, 0, 0, nil)
	}

	h.Acked(id)
	e.trace.attemptOf(r).consumed = p.committed
	s.checkClaims(map[outbox.EventID]*expected{id: e})
}

func TestFalseClaimsAreViolations(t *testing.T) {
	for _, c := range []struct {
		name   string
		change func(*publication)
		want   []string
	}{
		{"true", func(*publication) {}, nil},
		{"read from a table", func(p *publication) { p.read.FromWAL = false }, []string{Faithful}},
		{"read by another process", func(p *publication) { p.read.Process = "10.1.0.2" }, []string{Faithful}},
		{"read later", func(p *publication) { p.read.At = p.read.At.Add(1) }, []string{Faithful}},
		{"in flight", func(p *publication) { p.answered = false }, []string{pgfake.NoEarlyAck}},
		{"rejected", func(p *publication) { p.err = kerr.MessageTooLarge }, []string{pgfake.NoEarlyAck}},
		{"transaction still open", func(p *publication) { p.ended = false }, []string{pgfake.NoEarlyAck}},
		{"transaction aborted", func(p *publication) { p.committed = false }, []string{pgfake.NoEarlyAck}},
	} {
		t.Run(c.name, func(t *testing.T) {
			w := stage(t, exceptions, func(s *scene) { s.claim(c.change) })
			if !slices.EqualFunc(w.broken, c.want, func(v Violation, guarantee string) bool { return v.Guarantee == guarantee }) {
				t.Errorf("the violations are %v, want %q", w.broken, c.want)
			}
		})
	}
}

// Only a process's first query is recorded, so a second attempt counts from the moment at which the relay reads the row.
func TestRowCountsFromTheQueryThatSelectedIt(t *testing.T) {
	p := &process{host: "a", started: time.Now()}
	queried := time.Now().Add(time.Second)
	first := &attempt{process: p, read: queried.Add(time.Second), produced: queried.Add(time.Second)}
	second := &attempt{process: p, read: queried.Add(time.Minute), produced: queried.Add(time.Minute)}
	e := &expected{trace: &trace{attempts: []*attempt{first, second}}}
	e.fate.Reads = []pgfake.Read{{Activity: pgfake.Activity{Process: p.host, At: queried}}}
	if !e.selected(first).Equal(queried) || !e.selected(second).Equal(second.read) {
		t.Errorf("got %v and %v", e.selected(first), e.selected(second))
	}
}
