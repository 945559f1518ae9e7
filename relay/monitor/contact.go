package monitor

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	"walrelay/postgres"
)

// A session gives up on a silent server only after half a minute. The status reports the silence sooner, but only
// if the sampler gets no answer either, because a busy walsender is silent too. Readiness does not depend on this.

const (
	// answerGrace is how long PostgreSQL may take to answer.
	answerGrace = 2 * time.Second

	// overdueAfter is how long a sample may be overdue before the last one is outdated. It allows for one failed attempt.
	overdueAfter = sampleInterval + answerGrace
)

// contact is what the sampler knows about PostgreSQL's responsiveness.
type contact struct {
	answered time.Time // of the last answer; zero if none
	asked    time.Time // start of the first attempt since the last sample; zero if none
}

// contactLog holds a contact. It is safe for concurrent use.
type contactLog struct {
	mu struct {
		sync.Mutex
		contact
	}
}

func (l *contactLog) get() contact {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.mu.contact
}

// begin records the start of an attempt to take a sample.
func (l *contactLog) begin(at time.Time) {
	l.mu.Lock()
	defer l.mu.Unlock()

	if l.mu.asked.IsZero() {
		l.mu.asked = at
	}
}

// end records the result of an attempt.
func (l *contactLog) end(s *sample, err error) {
	l.mu.Lock()
	defer l.mu.Unlock()

	switch {
	case err == nil:
		l.mu.asked = time.Time{}
		l.mu.answered = lastOf(l.mu.answered, s.Answered)
	case postgres.IsAnswer(err):
		l.mu.answered = time.Now()
	}
}

func lastOf(times ...time.Time) time.Time { return slices.MaxFunc(times, time.Time.Compare) }

// last returns when PostgreSQL last answered the session or the sampler, or zero.
func (c contact) last(p Progress) time.Time { return lastOf(c.answered, p.LastContact) }

// missed reports whether the session should have had an answer by now, and the sampler has had none in its place.
func (c contact) missed(p Progress, now time.Time) bool {
	last := c.last(p)
	return p.ContactInterval > 0 && !last.IsZero() && now.Sub(last) > p.ContactInterval+answerGrace
}

// silent reports whether PostgreSQL answers neither the session nor the sampler.
func (c contact) silent(p Progress, now time.Time) bool {
	return c.missed(p, now) && !c.asked.IsZero() && now.Sub(c.asked) > answerGrace
}

// needsSample reports whether a sample must show if a silence is the session's alone. Once one has, the next must
// wait until the pacer allows it.
func (c contact) needsSample(p Progress, now time.Time, allowed bool) bool {
	return c.asked.IsZero() && c.missed(p, now) && (allowed || !c.answeredInPlace(p))
}

// answeredInPlace reports whether the sampler has had an answer since the session missed one.
func (c contact) answeredInPlace(p Progress) bool {
	return c.answered.Sub(p.LastContact) > p.ContactInterval
}

// outdates reports whether the sample after s is overdue.
func (c contact) outdates(s *sample, now time.Time) bool {
	return !c.asked.IsZero() && now.Sub(c.asked) > overdueAfter+2*s.Took
}

// confirmContact sets s.Answered. The sample of a streaming leader may need no query, so it sends
// one if the stream is silent.
func (smp *sampler) confirmContact(ctx context.Context, s *sample, snap Snapshot) error {
	switch {
	case !snap.streaming():
		s.Answered = s.At
	case contact{}.missed(snap.Progress, s.At):
		s.Answered = s.At
		return postgres.Ping(ctx, smp.conn.PgConn())
	}
	return nil
}

func silenceToDo(silence time.Duration) ToDo {
	return ToDo{fmt.Sprintf("PostgreSQL has not responded for %v", silence.Round(time.Second)), "walrelay doctor  # tests the connection"}
}
