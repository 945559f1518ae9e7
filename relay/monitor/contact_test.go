package monitor

import (
	"errors"
	"fmt"
	"log/slog"
	"testing"
	"time"

	"github.com/jackc/pgerrcode"
	"github.com/jackc/pgx/v5/pgconn"

	"walrelay/postgres/slot"
)

func secondsAgo(n time.Duration) time.Time { return time.Now().Add(-n * time.Second) }

func TestSilence(t *testing.T) {
	standby := func(last time.Time) Progress { return Progress{LastContact: last, ContactInterval: time.Second} }
	for name, c := range map[string]struct {
		contact                  contact
		progress                 Progress
		sample, silent, outdated bool
	}{
		"healthy":                   {progress: standby(secondsAgo(1))},
		"idle stream":               {progress: Progress{LastContact: secondsAgo(7), ContactInterval: 7 * time.Second}},
		"stream is not read":        {progress: Progress{LastContact: secondsAgo(60)}},
		"an answer is missed":       {progress: standby(secondsAgo(4)), sample: true},
		"the sampler has asked":     {contact: contact{asked: secondsAgo(1)}, progress: standby(secondsAgo(5))},
		"nobody gets an answer":     {contact: contact{asked: secondsAgo(3)}, progress: standby(secondsAgo(6)), silent: true},
		"only the session is mute":  {contact: contact{answered: secondsAgo(1)}, progress: standby(secondsAgo(20))},
		"only the sampler waits":    {contact: contact{asked: secondsAgo(9)}, progress: standby(secondsAgo(1)), outdated: true},
		"the pacer delays a repeat": {contact: contact{answered: secondsAgo(9)}, progress: standby(secondsAgo(20))},
	} {
		now := time.Now()
		got := fmt.Sprint(c.contact.needsSample(c.progress, now, false), c.contact.silent(c.progress, now), c.contact.outdates(new(sample), now))
		if want := fmt.Sprint(c.sample, c.silent, c.outdated); got != want {
			t.Errorf("%s: needs a sample, silent and outdated are %s, want %s", name, got, want)
		}
	}
}

func TestOnlyARunningServerAnswers(t *testing.T) {
	for err, want := range map[error]bool{
		errors.New("connection refused"):                       false,
		&pgconn.PgError{Code: pgerrcode.CannotConnectNow}:      false,
		&pgconn.PgError{Code: pgerrcode.InsufficientPrivilege}: true,
	} {
		var log contactLog
		log.end(nil, err)
		if got := !log.get().answered.IsZero(); got != want {
			t.Errorf("%v: answered is %t", err, got)
		}
	}
}

func TestSilentOutageCountsFromTheLastContact(t *testing.T) {
	last := secondsAgo(20)
	snap := Snapshot{Standby: true, Progress: Progress{LastContact: last, ContactInterval: time.Second}}
	m := New(Target{Slot: &slot.Manager{Names: slot.NewNames("walrelay", "walrelay")}}, constantRelay{snap}, slog.New(slog.DiscardHandler))
	m.running.Store(true)
	m.latest.Store(&sample{At: secondsAgo(22), HasLeader: true})
	m.contact.begin(secondsAgo(17))

	s := m.Status()
	if !s.Silent || !s.Outdated || s.DownSince == nil || !s.DownSince.Equal(last) || !s.LastContact.Equal(last) {
		t.Errorf("got %+v, want an outage since %v", s, last)
	}
	if len(s.ToDo) != 1 || s.ToDo[0].Text != "PostgreSQL has not responded for 20s" {
		t.Errorf("the actions are %v", s.ToDo)
	}
	if !s.Ready || m.Ready() != nil {
		t.Error("the silence has changed the readiness")
	}
}
