package clusterid

import (
	"context"
	"errors"
	"net"
	"sync/atomic"
	"testing"

	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
)

// A session reads the id while it holds the advisory lock, so it must not wait for Kafka.
func TestWatcherNeverAsksKafka(t *testing.T) {
	cluster, err := kfake.NewCluster(kfake.NumBrokers(1), kfake.ClusterID("blue"))
	if err != nil {
		t.Fatal(err)
	}
	defer cluster.Close()

	var w Watcher
	newClient := func(opts ...kgo.Opt) *kgo.Client {
		client, err := kgo.NewClient(w.AddTo(append(opts, kgo.SeedBrokers(cluster.ListenAddrs()...), kgo.DisableClientMetrics()))...)
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(client.Close)
		return client
	}
	expect := func(when, want string) {
		t.Helper()
		if got := w.ID(); got != want {
			t.Errorf("%s, the id is %q, want %q", when, got, want)
		}
	}

	first := newClient()
	expect("before any request", "")
	if err := first.Ping(t.Context()); err != nil {
		t.Fatal(err)
	}
	expect("after a response", "blue")
	first.Close()
	expect("after the client was closed", "blue")

	var dials atomic.Int32
	newClient(kgo.Dialer(func(context.Context, string, string) (net.Conn, error) {
		dials.Add(1)
		return nil, errors.New("unreachable")
	}))
	expect("after the client was replaced", "blue")
	if n := dials.Load(); n > 0 {
		t.Errorf("reading the id has made %d attempts to connect", n)
	}
}
