package sink

import (
	"errors"
	"fmt"
	"strings"
	"sync"
	"testing"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"walrelay/router"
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
			second, third := p.Acquire(), p.Acquire()
			second.Record = router.Record{Topic: "t", Key: []byte("k"), Value: []byte("2")}
			third.Record = router.Record{Topic: "t", Key: []byte("k"), Value: []byte("3")}
			if err := p.admit(second, p.acks, 2); err != nil {
				t.Fatal(err)
			}
			k.fake.Fault(kfake.Fault{Keys: []kmsg.Key{kmsg.Produce}, Err: code})
			p.send(1, "t", "k", "1")
			<-delay.failed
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

func TestSendStopsAfterAFailure(t *testing.T) {
	t.Parallel()
	k := startFake(t, kfake.SeedTopics(1, "t"))
	k.fake.Fault(kfake.Fault{Keys: []kmsg.Key{kmsg.Produce}, Err: kerr.UnknownServerError})
	p, s := start(t, k, nil), &session{acked: make([]bool, 2)}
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
