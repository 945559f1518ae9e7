// Package topicdelay records which topics have a lasting problem that can delay other topics, and describes them to
// the operator. The sink notes the problems, and the relay's status and log report them. Nothing here affects delivery.
// Users may not rely on this package.
package topicdelay

import (
	"cmp"
	"slices"
	"sync"
	"time"
)

// Cause is why a topic's events wait.
type Cause uint8

const (
	Rejected      Cause = iota // the broker keeps rejecting records
	DeniedSubject              // the schema registry denies the topic's subject, but serves another
	NoSchema                   // any other failure of the registry, which may concern all subjects
	Unwritable                 // the topic is missing or unauthorized, and its events are still waiting for it
	Partition                  // a partition has no leader, or too few in-sync replicas
	Series                     // new unwritable topics keep appearing; it has no Topic
)

// lastingSeconds is in how many different seconds a problem must have been noted before it is reported.
const lastingSeconds = 5

// Delay is a problem of one topic.
type Delay struct {
	Topic string
	Cause Cause
	Err   error
}

// Tracker holds the current delays. The zero value is ready for use, and is safe for concurrent use.
type Tracker struct {
	mu struct {
		sync.Mutex
		noted map[key]period
	}
}

type key struct {
	topic string
	cause Cause
}

type period struct {
	seconds       int
	last, expires time.Time
	err           error
}

// Note records that a problem exists. It counts as over unless it is noted again within validFor.
func (t *Tracker) Note(d Delay, validFor time.Duration) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.mu.noted == nil {
		t.mu.noted = make(map[key]period)
	}

	now := time.Now()
	k := key{d.Topic, d.Cause}
	p := period{seconds: 1, last: now, expires: now.Add(validFor), err: d.Err}
	if before := t.mu.noted[k]; now.Before(before.expires) {
		p.seconds = before.seconds
		if now.Unix() != before.last.Unix() {
			p.seconds++
		}
	}
	t.mu.noted[k] = p
}

// Clear records that problems of a topic are over.
func (t *Tracker) Clear(topic string, causes ...Cause) {
	t.mu.Lock()
	defer t.mu.Unlock()

	for _, cause := range causes {
		delete(t.mu.noted, key{topic, cause})
	}
}

// Current returns the delays, sorted by cause and topic. Once one topic's problem has lasted, it includes all topics
// with that cause, so that a failure of the whole cluster does not look like that of its first topic.
func (t *Tracker) Current() (delays []Delay) {
	t.mu.Lock()
	defer t.mu.Unlock()

	now := time.Now()
	lasts := make(map[Cause]bool)
	for k, p := range t.mu.noted {
		if !now.Before(p.expires) {
			delete(t.mu.noted, k)
			continue
		}
		lasts[k.cause] = lasts[k.cause] || p.seconds >= lastingSeconds
		delays = append(delays, Delay{Topic: k.topic, Cause: k.cause, Err: p.err})
	}

	delays = slices.DeleteFunc(delays, func(d Delay) bool { return !lasts[d.Cause] })
	slices.SortFunc(delays, func(a, b Delay) int { return cmp.Or(cmp.Compare(a.Cause, b.Cause), cmp.Compare(a.Topic, b.Topic)) })
	return delays
}
