package sink

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"walrelay/router"
	"walrelay/test/harness"
)

// delayedFailure blocks kgo between failing a batch and calling its promise.
type delayedFailure struct {
	once            sync.Once
	failed, release chan struct{}
}

func (d *delayedFailure) OnProduceRecordUnbuffered(_ *kgo.Record, err error) {
	if err != nil {
		d.once.Do(func() { close(d.failed); <-d.release })
	}
}

// await waits until kgo has failed a batch.
func (d *delayedFailure) await(t *testing.T) {
	t.Helper()
	select {
	case <-d.failed:
	case <-time.After(waitTimeout):
		close(d.release) // a later failure must not block the client's shutdown
		t.Fatal("the client has failed no batch")
	}
}

func TestFailedBatchIsNotOvertaken(t *testing.T) {
	for _, code := range []*kerr.Error{kerr.UnknownServerError, kerr.InvalidTimestamp, kerr.TopicAuthorizationFailed, kerr.InvalidRecord} {
		t.Run(code.Message, func(t *testing.T) {
			t.Parallel()
			k := startFake(t, kfake.SeedTopics(1, "t"))
			delay := &delayedFailure{failed: make(chan struct{}), release: make(chan struct{})}
			callersLog := &logBuffer{} // a logger of the caller must not replace the producer's
			p := start(t, k, nil, kgo.WithHooks(delay), kgo.WithLogger(kgo.BasicLogger(callersLog, kgo.LogLevelInfo, nil)))
			p.send(0, "t", "k", "0")
			p.acks.wait(t, 1)

			// Record 2 is admitted before record 1 fails, and reaches the client afterwards.
			second := p.Acquire()
			third := p.Acquire()
			second.Record = router.Record{Topic: "t", Key: []byte("k"), Value: []byte("2")}
			third.Record = router.Record{Topic: "t", Key: []byte("k"), Value: []byte("3")}
			if err := p.admit(second, p.acks, 2); err != nil {
				t.Fatal(err)
			}

			k.fake.Fault(kfake.Fault{Keys: []kmsg.Key{kmsg.Produce}, Err: code})
			p.send(1, "t", "k", "1")
			delay.await(t)

			p.mode.submit(second)
			if err := p.Produce(third, p.acks, 3); !errors.Is(err, ErrPending) || p.Queue(third, p.acks, 3) {
				t.Errorf("record 3 was accepted before the failure was reported (%v)", err)
			}
			close(delay.release)
			if failed := p.acks.wait(t, 3); !errors.Is(failed[1], code) || !errors.Is(failed[2], code) {
				t.Fatalf("failures: %v, want records 1 and 2", failed)
			}

			for n := range uint64(3) {
				p.send(10+n, "t", "k", fmt.Sprint(n+1))
			}

			got := ""
			for _, r := range k.read(t, "t", 4)[0] {
				got += string(r.Value)
			}
			if got != "0123" {
				t.Errorf("order %s, want 0123", got)
			}
			if !strings.Contains(callersLog.String(), code.Message) {
				t.Error("the caller's logger did not receive the failure")
			}
		})
	}
}

// admitted returns an entry that the producer has accepted, but not passed to the client.
func (r *running) admitted(t *testing.T, token uint64, rec router.Record) *Entry {
	t.Helper()
	e := r.Acquire()
	e.Record = rec
	harness.Eventually(t, "the record is admitted", func() bool { return r.admit(e, r.acks, token) == nil })
	return e
}

// A lasting TLS or SASL error fails the records that wait for the client's first metadata of their topic.
func TestAuthFailureIsNeitherARejectionNorOvertaken(t *testing.T) {
	for name, cause := range map[string]error{
		"TLS":  &tls.CertificateVerificationError{Err: x509.UnknownAuthorityError{}},
		"SASL": kerr.SaslAuthenticationFailed,
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			k := startFake(t, kfake.SeedTopics(1, "t"))
			var denied atomic.Bool
			k.fake.Control(func(kmsg.Request) (kmsg.Response, error, bool) {
				k.fake.KeepControl()
				if denied.Load() {
					return nil, cause, true // closes the connection
				}
				return nil, nil, false
			})

			delay := &delayedFailure{failed: make(chan struct{}), release: make(chan struct{})}
			p := start(t, k, nil, kgo.WithHooks(delay), kgo.Dialer(func(ctx context.Context, network, address string) (net.Conn, error) {
				if denied.Load() {
					return nil, cause
				}
				return new(net.Dialer).DialContext(ctx, network, address)
			}))

			record := func(value string) router.Record {
				return router.Record{Topic: "t", Key: []byte("k"), Value: []byte(value)}
			}

			first := p.admitted(t, 1, record("1"))
			second := p.admitted(t, 2, record("2"))
			third := p.Acquire()
			denied.Store(true)
			p.mode.submit(first)
			delay.await(t)

			denied.Store(false)
			p.mode.submit(second)
			third.Record = record("3")
			if err := p.Produce(third, p.acks, 3); !errors.Is(err, ErrPending) {
				t.Errorf("record 3 was accepted before the failure was reported (%v)", err)
			}

			close(delay.release)
			failed := p.acks.wait(t, 2)
			for _, err := range []error{failed[1], failed[2]} {
				if !errors.Is(err, cause) || Classify(err) != Session {
					t.Fatalf("failures: %v, want records 1 and 2 with class session", failed)
				}
			}

			p.send(11, "t", "k", "1")
			p.send(12, "t", "k", "2")
			if got := k.read(t, "t", 2)[0]; string(got[0].Value)+string(got[1].Value) != "12" {
				t.Errorf("order %s%s, want 12", got[0].Value, got[1].Value)
			}
		})
	}
}

// A record whose generation is canceled before it reaches the client must not be reported early, or escape Flush.
func TestCanceledRecordIsReportedInPartitionOrder(t *testing.T) {
	t.Parallel()
	k := startFake(t, kfake.SeedTopics(1, "t"))
	received := make(chan struct{})
	respond := make(chan struct{})
	k.fake.ControlKey(int16(kmsg.Produce), func(kmsg.Request) (kmsg.Response, error, bool) {
		k.fake.DropControl()
		close(received)
		k.fake.SleepControl(func() { <-respond })
		return nil, nil, false
	})

	p := start(t, k, nil)
	p.send(1, "t", "k", "1")
	<-received
	second := p.admitted(t, 2, router.Record{Topic: "t", Key: []byte("k")})
	second.generation.cancel(kerr.UnknownServerError) // as after a failure in another partition
	p.mode.submit(second)
	close(respond)
	if err := p.Flush(t.Context()); err != nil || p.Outstanding() > 0 {
		t.Errorf("%d records are outstanding after Flush (%v)", p.Outstanding(), err)
	}
	if p.acks.wait(t, 2); !slices.Equal(p.acks.order, []uint64{1, 2}) {
		t.Errorf("reported in the order %v", p.acks.order)
	}
}

func TestSendStopsAfterAFailure(t *testing.T) {
	t.Parallel()
	k := startFake(t, kfake.SeedTopics(1, "t"))
	k.fake.Fault(kfake.Fault{Keys: []kmsg.Key{kmsg.Produce}, Err: kerr.UnknownServerError})
	p := start(t, k, nil)
	s := &session{acked: make([]bool, 2)}
	for token := range uint64(2) {
		e := p.Acquire()
		e.Record = router.Record{Topic: "t", Key: []byte("k")}
		if err := errors.Join(p.Send(t.Context(), e, s, token), p.Flush(t.Context())); err != nil {
			t.Fatal(err)
		}
	}

	if n := k.end(t, "t"); n != 0 {
		t.Errorf("%d records overtook the failed one", n)
	}
}
