package sink

import (
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kmsg"
)

func TestPacing(t *testing.T) {
	const mib = 1 << 20
	p := newPacing(10 * mib)
	for _, step := range []struct {
		name string
		do   func()
		want int
	}{
		{"a small transaction", func() { p.committed(100, time.Microsecond) }, mib},
		{"a distant broker", func() { p.committed(mib, 750*time.Millisecond) }, 5 * mib},
		{"a fast link", func() { p.committed(5*mib, 10*time.Millisecond) }, 40 * mib},
		{"a slower link", func() { p.committed(40*mib, 7500*time.Millisecond) }, 20 * mib},
		{"a timeout", p.timedOut, mib / 2},
		{"a burst after the timeout", func() { p.committed(mib, time.Millisecond) }, mib/2 + mib/32},
	} {
		if step.do(); p.limit != step.want {
			t.Fatalf("after %s the limit is %d, want %d", step.name, p.limit, step.want)
		}
	}
}

func TestTransactionFreesBufferBeforeCommit(t *testing.T) {
	k := startFake(t, kfake.SeedTopics(1, "t"))
	r := startExactlyOnce(t, k, nil)
	r.resume(t, "shard")
	type state struct{ free, published int64 }
	atCommit := make(chan state, 1)
	k.fake.ControlKey(int16(kmsg.EndTxn), func(kmsg.Request) (kmsg.Response, error, bool) {
		k.fake.DropControl()
		atCommit <- state{r.FreeBytes(), r.Published()}
		return nil, nil, false
	})

	to := &saver{acks: newAcks()}
	r.produceFor(t, to, 1, "t")
	if failed := to.wait(t, 1); len(failed) > 0 {
		t.Fatal(failed)
	}
	if got, want := <-atCommit, (state{free: defaultBufferBytes}); got != want {
		t.Errorf("at the commit: %+v, want %+v", got, want)
	}
}
