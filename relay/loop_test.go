package relay

import (
	"context"
	"errors"
	"fmt"
	"io"
	"testing"
	"testing/synctest"
	"time"

	"github.com/jackc/pgx/v5/pgconn"
	"github.com/twmb/franz-go/pkg/kerr"

	"walrelay/decoder"
	"walrelay/delivery"
	"walrelay/postgres"
	"walrelay/relay/admission"
)

// A persistent decoding error must be distinguished from a server restart.
func TestRepeatedErrorAtOnePositionIsStuck(t *testing.T) {
	broken := fmt.Errorf("stream: %w", &pgconn.PgError{Code: "XX000", Message: "invalid memory alloc request size"})
	restart := fmt.Errorf("stream: %w", &pgconn.PgError{Code: "57P03"})
	garbage := fmt.Errorf("stream: %w", &decoder.MalformedError{Kind: 'b', What: "unknown message"})
	now := time.Now()
	for _, c := range []struct {
		name string
		ends []error
		at   []uint64 // settled position when each session ended
		gap  time.Duration
		want bool
	}{
		{"three within a minute at one position", []error{broken, broken, broken}, []uint64{5, 5, 5}, 10 * time.Second, true},
		{"a stream that cannot be read", []error{garbage, garbage, garbage}, []uint64{5, 5, 5}, time.Second, true},
		{"two", []error{broken, broken}, []uint64{5, 5}, time.Second, false},
		{"slowly", []error{broken, broken, broken}, []uint64{5, 5, 5}, 40 * time.Second, false},
		{"with progress", []error{broken, broken, broken}, []uint64{5, 6, 7}, time.Second, false},
		{"a restart", []error{restart, restart, restart, restart}, []uint64{5, 5, 5, 5}, time.Second, false},
		{"a broken connection", []error{io.EOF, io.EOF, io.EOF}, []uint64{5, 5, 5}, time.Second, false},
	} {
		var d stuckDetector
		var got error
		for i, err := range c.ends {
			if stuck := d.observe(err, progress{Progress: delivery.Progress{Rows: c.at[i]}}, now.Add(time.Duration(i)*c.gap), error.Error); stuck != nil {
				got = stuck
			}
		}

		var mode *postgres.ModeError
		if errors.As(got, &mode) != c.want {
			t.Errorf("%s: %v", c.name, got)
		}
	}
}

// A relay that cannot poll exits unless the error is transient.
func TestStreamOutOfMemoryIsStuckButTransient(t *testing.T) {
	statement := &pgconn.PgError{Code: "53200"}
	stream := &delivery.StreamError{Err: statement}
	broken := &pgconn.PgError{Code: "XX000"}
	allocation := &delivery.StreamError{Err: &pgconn.PgError{Code: "XX000", Message: "invalid memory alloc request size 1530640512"}, Version: 160009}
	for name, c := range map[string]struct {
		ends  []error
		stuck bool
	}{
		"three streams":           {[]error{stream, stream, stream}, true},
		"three allocations":       {[]error{allocation, allocation, allocation}, true},
		"two streams":             {[]error{stream, stream}, false},
		"statements":              {[]error{statement, statement, statement}, false},
		"followed by other error": {[]error{stream, stream, stream, broken}, false},
	} {
		for _, gap := range []time.Duration{time.Second, 5 * time.Minute} {
			var d stuckDetector
			var got *postgres.ModeError
			for i, err := range c.ends {
				got = d.observe(err, progress{}, time.Unix(0, 0).Add(time.Duration(i)*gap), error.Error)
			}
			if (got != nil) != c.stuck || (got != nil && !got.Transient) {
				t.Errorf("%s, every %v: %#v", name, gap, got)
			}
		}
	}
}

func TestBackoffGrowsAndIsCancellable(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newBackoff()
		var last time.Duration
		for i := range 12 {
			began := time.Now()
			if !b.wait(t.Context()) {
				t.Fatal("the wait was cut short")
			}
			took := time.Since(began)
			if took < last/4 || took > backoffMax {
				t.Errorf("wait %d took %v after %v", i, took, last)
			}
			last = took
		}
		if last < backoffMax/2 {
			t.Errorf("the last wait took %v, want %v or more", last, backoffMax/2)
		}

		ctx, cancel := context.WithCancel(t.Context())
		cancel()
		if b.wait(ctx) {
			t.Error("the wait outlived its context")
		}
	})
}

func TestOnlyRepeatedChangesOfModeBackOff(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		last := func(n int, wait func(context.Context) bool) (took time.Duration) {
			for range n {
				began := time.Now()
				wait(t.Context())
				took = time.Since(began)
			}
			return took
		}

		b := newBackoff()
		last(12, b.wait)
		if took := last(1, b.waitToSwitch); took > backoffMin {
			t.Errorf("the change after an outage waited %v", took)
		}
		if took := last(1, b.wait); took > backoffMin {
			t.Errorf("the first failure in the new mode waited %v", took)
		}
		if took := last(12, b.waitToSwitch); took < backoffMax/2 {
			t.Errorf("the last of many changes waited only %v", took)
		}

		time.Sleep(stableSession + time.Second)
		if took := last(1, b.waitToSwitch); took > backoffMin {
			t.Errorf("the change after a stable session waited %v", took)
		}
	})
}

func TestReasonsAreLabels(t *testing.T) {
	for want, err := range map[string]error{
		"kafka_session":       &delivery.PublishError{Err: context.Canceled},
		"kafka_row":           &delivery.PublishError{Err: kerr.MessageTooLarge},
		"kafka_topic":         &delivery.PublishError{Err: kerr.UnknownTopicOrPartition},
		"postgres_57P01":      fmt.Errorf("watch: %w", &pgconn.PgError{Code: "57P01"}),
		"postgres_connection": io.ErrUnexpectedEOF,
		"malformed_stream":    fmt.Errorf("stream: %w", &decoder.MalformedError{Kind: 'b'}),
		"schema_changed":      fmt.Errorf("check: %w", admission.ErrTableDropped),
		"wal_gap":             &delivery.RestartError{Reason: delivery.ReasonGap},
		"asked":               errors.Join(delivery.ErrOperatorRequest, nil),
		"reshard":             delivery.ErrCutover,
		"given_up":            &delivery.PoisonError{Err: io.EOF},
	} {
		if got := reason(err); got != want {
			t.Errorf("%v is %q, want %q", err, got, want)
		}
	}
}
