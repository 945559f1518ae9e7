package inbox

import (
	"context"
	"errors"
	"log/slog"
	"reflect"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

// acceptedRow is the result of a claim that is new, or of storing a dead letter.
type acceptedRow struct{}

func (acceptedRow) Scan(results ...any) error {
	if isNew, ofClaim := results[0].(*bool); ofClaim {
		*isNew = true
	}
	return nil
}

// The number of tries depends on their duration, so this test has a simulated clock and therefore no database.
func TestTriesOfAStoredEvent(t *testing.T) {
	errBusy := errors.New("busy")
	busy := func() error { return errBusy }

	for name, test := range map[string]struct {
		failedBefore bool
		failures     int
		fail         func() error
		duration     time.Duration // of each try
		wantTries    int
		wantLog      string
	}{
		"sporadic failures": {failures: 2, fail: busy, wantTries: 3},
		"sporadic panics":   {failures: 2, fail: func() error { panic("bug") }, wantTries: 3, wantLog: "handler panicked"},
		"lasting failure":   {failures: 9, fail: busy, wantTries: 5, wantLog: "event dead-lettered"},
		"slow failure":      {failures: 9, fail: busy, duration: 700 * time.Millisecond, wantTries: 3, wantLog: "event dead-lettered"},
		"permanent error":   {failures: 9, fail: func() error { return Permanent(errBusy) }, wantTries: 1, wantLog: "event dead-lettered"},
		"failed before":     {failedBefore: true, failures: 9, fail: busy, wantTries: 1},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				tries := 0
				s, log := sessionWithoutDatabase(t, func(context.Context, struct{}, Event) error {
					time.Sleep(test.duration)
					tries++
					if tries <= test.failures {
						return test.fail()
					}
					return nil
				})

				began := time.Now()
				failure, err := s.retry(t.Context(), deadLetter{id: "1", event: Event{ID: "1"}, failed: test.failedBefore})
				if err != nil {
					t.Fatal(err)
				}

				wantSuccess := test.wantTries > test.failures
				if tries != test.wantTries || (failure == nil) != wantSuccess {
					t.Errorf("%d tries ended with %v, want %d", tries, failure, test.wantTries)
				}
				if backoff := time.Since(began) - time.Duration(tries)*test.duration; backoff != 0 {
					t.Errorf("%s of backoff", backoff)
				}
				if got := log.String(); !strings.Contains(got, test.wantLog) || strings.Count(got, "\n") > 1 {
					t.Errorf("log:\n%s", got)
				}
			})
		})
	}
}

func TestHandlerCannotChangeTheEventOfLaterTries(t *testing.T) {
	newEvent := func() Event {
		return Event{ID: "1", Key: []byte("a"), Payload: []byte("encrypted"), Headers: map[string]string{"tenant": "acme"}}
	}

	s, _ := sessionWithoutDatabase(t, func(_ context.Context, _ struct{}, e Event) error {
		if !reflect.DeepEqual(e, newEvent()) {
			t.Errorf("the handler got %+v", e)
		}

		clear(e.Key)
		clear(e.Payload)
		clear(e.Headers)
		return errors.New("busy")
	})

	if _, err := s.retry(t.Context(), deadLetter{id: "1", event: newEvent()}); err != nil {
		t.Fatal(err)
	}
}

func sessionWithoutDatabase(t *testing.T, handle func(context.Context, struct{}, Event) error) (*session[struct{}], *strings.Builder) {
	in, err := build[struct{}](Config{Consumer: "billing"}, func() int { return 0 })
	if err != nil {
		t.Fatal(err)
	}
	in.begin = func(_ context.Context, do func(struct{}) error) error { return do(struct{}{}) }
	in.row = func(context.Context, struct{}, string, ...any) interface{ Scan(...any) error } { return acceptedRow{} }
	in.exec = func(context.Context, struct{}, string) error { return nil }

	var log strings.Builder
	s, err := newSession(t.Context(), &Consumer[struct{}]{Inbox: in, Handle: handle, Log: slog.New(slog.NewTextHandler(&log, nil))})
	if err != nil {
		t.Fatal(err)
	}
	return s, &log
}
