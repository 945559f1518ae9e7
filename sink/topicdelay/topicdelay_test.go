package topicdelay

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

func TestTracker(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var tracker Tracker
		note := func(topic string, times int, interval time.Duration) {
			for range times {
				time.Sleep(interval)
				tracker.Note(Delay{Topic: topic}, 2*time.Second)
			}
		}

		expect := func(situation string, want ...Delay) {
			t.Helper()
			if got := tracker.Current(); !slices.Equal(got, want) {
				t.Errorf("%s: got %v, want %v", situation, got, want)
			}
		}

		note("b", 10, 3*time.Second)
		expect("occasional failures")
		note("b", 3, time.Second)
		expect("a short run")

		note("b", 1, time.Second)
		note("a", 1, 0)
		expect("a lasting run, and a new one", Delay{Topic: "a"}, Delay{Topic: "b"})
		tracker.Clear("a", Rejected)
		expect("one has recovered", Delay{Topic: "b"})
		time.Sleep(2 * time.Second)
		expect("no further failures")
	})
}

func TestAdvice(t *testing.T) {
	for _, c := range []struct {
		cause    Cause
		topics   int
		canPause bool
		want     string
	}{
		{Rejected, 1, true, "walrelay pause --topic t0  #"},
		{Rejected, 1, false, "fix the writer"},
		{Rejected, 2, true, "fix the writer"},
		{DeniedSubject, 2, true, "walrelay pause --topic t0 --topic t1  #"},
		{DeniedSubject, 1, false, "grant the relay"},
		{NoSchema, 1, true, "restore the registry"},
		{Partition, 1, true, "restore the partition"},
		{Rejected, 3, true, "fix the writer, or the setting of the topic or broker that rejects the records; unless all topics fail"},
		{Unwritable, 2, true, "create the topic"},
		{Unwritable, 20_000, true, FloodAdvice},
	} {
		var delays []Delay
		for i := range c.topics {
			delays = append(delays, Delay{Topic: fmt.Sprint("t", i), Cause: c.cause, Err: errors.New("failed")})
		}
		r := Group(delays)[0]

		if advice := r.Advice(func(args string) string { return "walrelay " + args }, c.canPause); !strings.HasPrefix(advice, c.want) {
			t.Errorf("%+v: the advice is %q", c, advice)
		}
		if text := r.String(); !strings.Contains(text, " t0") || len(text) > 200 {
			t.Errorf("%+v: the text is %.300q", c, text)
		}
	}
}
