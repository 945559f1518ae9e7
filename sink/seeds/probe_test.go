package seeds

import (
	"context"
	"log/slog"
	"net"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
)

// startAsRelay probes the addresses a:1 and b:1 at once. The channel receives the result of Run.
func startAsRelay(t *testing.T, dial dialFunc) (*Selector, *kgo.Client, <-chan error) {
	connect := []kgo.Opt{kgo.SeedBrokers("a:1", "b:1"), kgo.Dialer(dial), kgo.DisableClientMetrics()}
	model, err := kgo.NewClient(connect...)
	if err != nil {
		t.Fatal(err)
	}
	model.Close()

	s := New(model, slog.New(slog.DiscardHandler))
	client, err := kgo.NewClient(append(connect, s.Options(dial)...)...)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(client.Close)
	s.Attach(client)

	s.Compare()
	done := make(chan error, 1)
	go func() { done <- s.Run(t.Context()) }()
	return s, client, done
}

func TestSlowerAddressIsNoOutage(t *testing.T) {
	const faster = 900 * time.Millisecond
	for lag, mayBeLeftOut := range map[time.Duration]bool{
		900 * time.Millisecond:  false,
		1400 * time.Millisecond: false,
		2 * time.Second:         true, // it returns while the ping is repeated
	} {
		synctest.Test(t, func(t *testing.T) {
			n := newNetwork(t)
			var interrupted atomic.Bool
			_, client, _ := startAsRelay(t, func(ctx context.Context, network, address string) (net.Conn, error) {
				delay := faster
				if address == "a:1" {
					delay += lag
				}

				select {
				case <-ctx.Done():
					interrupted.Store(true)
					return nil, &net.OpError{Op: "dial", Err: ctx.Err()}
				case <-time.After(delay):
					return n.dial(ctx, network, address)
				}
			})

			if err := Ping(t.Context(), client); err != nil {
				t.Errorf("%v slower: %v", lag, err)
			}
			if interrupted.Load() && !mayBeLeftOut {
				t.Errorf("%v slower: an attempt to connect was interrupted", lag)
			}
			expectAddresses(t, client, 2)
		})
	}
}

// DNS does not move all names at the same time.
func TestMoveToAnotherClusterIsNotRefused(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := newNetwork(t)
		other, err := kfake.NewCluster(kfake.NumBrokers(1), kfake.Ports(9093), kfake.ListenFn(n.Listen), kfake.ClusterID("other"))
		if err != nil {
			t.Fatal(err)
		}
		defer other.Close()

		var moved atomic.Bool
		s, _, done := startAsRelay(t, func(ctx context.Context, network, address string) (net.Conn, error) {
			if moved.Load() && address == "a:1" {
				return n.DialContext(ctx, network, other.ListenAddrs()[0])
			}
			return n.dial(ctx, network, address)
		})
		time.Sleep(probeTimeout)

		moved.Store(true)
		s.suspect()
		select {
		case err := <-done:
			t.Errorf("the selector has ended: %v", err)
		case <-time.After(probeTimeout):
		}
	})
}
