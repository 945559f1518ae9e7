package pool

import (
	"errors"
	"io"
	"testing"
	"testing/synctest"
	"time"

	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kmsg"

	"walrelay/sink"
	"walrelay/test/pgfake/memnet"
)

// An event that waits for its topic is not in flight, so nothing else would reveal a broken route to the controller.
func TestUnansweredCreateIsAReasonToProbe(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		network := memnet.New()
		cluster := kfake.MustCluster(kfake.Ports(9092), kfake.ListenFn(network.Listen))
		t.Cleanup(cluster.Close)
		cluster.ControlKey(int16(kmsg.CreateTopics), func(kmsg.Request) (kmsg.Response, error, bool) {
			cluster.KeepControl()
			return nil, io.EOF, true
		})

		w := newIdlePool(t, network).workers[0]
		go func() { _ = w.kafka.Run(t.Context()) }()
		time.Sleep(time.Second)
		if w.suspect() {
			t.Fatal("a healthy worker is suspect")
		}

		entry := w.kafka.Acquire()
		entry.Record.Topic = "orders"
		if err := w.kafka.Produce(entry, nil, 0); !errors.Is(err, sink.ErrPending) {
			t.Fatalf("got %v, want ErrPending", err)
		}

		time.Sleep(30 * time.Second)
		if !w.suspect() {
			t.Error("the pool does not probe the brokers")
		}
	})
}
