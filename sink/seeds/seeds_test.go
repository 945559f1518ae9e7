package seeds

import (
	"context"
	"crypto/tls"
	"errors"
	"io"
	"log/slog"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/kversion"
)

// These tests run on the fake clock of synctest, so a duration counts only the time spent waiting for timers.

type condition string

const (
	healthy  condition = ""
	frozen   condition = "frozen"   // accepts connections, and does not respond
	dropping condition = "dropping" // no connection is established
	refusing condition = "refusing"
	slow     condition = "slow" // a connection takes 3 s
)

// network leads the addresses a:1 and b:1 to one broker, which advertises a third.
type network struct {
	kfake.VirtualNetwork
	broker     string
	tls        bool // a frozen host then hangs in the dialer
	conditions sync.Map
	dials      atomic.Int32 // of the two addresses
}

func newNetwork(t *testing.T) *network {
	n := new(network)
	cluster, err := kfake.NewCluster(kfake.NumBrokers(1), kfake.Ports(9092), kfake.ListenFn(n.Listen))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(cluster.Close)
	n.broker = cluster.ListenAddrs()[0]
	return n
}

func (n *network) is(address string, c condition) bool {
	current, _ := n.conditions.Load(address)
	return current == c
}

func (n *network) dial(ctx context.Context, _, address string) (net.Conn, error) {
	if address != n.broker {
		n.dials.Add(1)
	}

	switch {
	case n.is(address, refusing):
		return nil, &net.OpError{Op: "dial", Err: syscall.ECONNREFUSED}
	case n.is(address, dropping):
		<-ctx.Done()
		return nil, &net.OpError{Op: "dial", Err: ctx.Err()}
	case n.is(address, slow):
		select {
		case <-ctx.Done():
			return nil, &net.OpError{Op: "dial", Err: ctx.Err()}
		case <-time.After(3 * time.Second):
		}
	}

	conn, err := n.DialContext(ctx, "tcp", n.broker)
	if err != nil {
		return nil, err
	}

	conn = &freezable{conn, n, address}
	if n.tls && n.is(address, frozen) {
		return nil, tls.Client(conn, &tls.Config{ServerName: "kafka"}).HandshakeContext(ctx)
	}
	return conn, nil
}

type freezable struct {
	net.Conn
	network *network
	address string
}

func (f *freezable) Write(p []byte) (int, error) {
	if f.network.is(f.address, frozen) {
		return len(p), nil
	}
	return f.Conn.Write(p)
}

// Read returns the error of a closed socket instead of a pipe's.
func (f *freezable) Read(p []byte) (int, error) {
	n, err := f.Conn.Read(p)
	if errors.Is(err, io.ErrClosedPipe) {
		err = net.ErrClosed
	}
	return n, err
}

func (n *network) client(t *testing.T) *kgo.Client {
	client, err := NewClient([]kgo.Opt{kgo.SeedBrokers("a:1", "b:1"), kgo.Dialer(n.dial), kgo.DisableClientMetrics()})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(client.Close)
	return client
}

// lookUp sends enough requests to reach every address, and checks their total duration.
func lookUp(t *testing.T, client *kgo.Client, within time.Duration) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), within)
	defer cancel()

	for i := range 8 {
		var request kmsg.Request = kmsg.NewPtrMetadataRequest()
		if i > 0 { // after metadata, kgo starts again with the brokers that it knows
			request = kmsg.NewPtrInitProducerIDRequest()
		}
		if _, err := client.Request(ctx, request); err != nil {
			t.Fatalf("the lookups need more than %v: %v", within, err)
		}
	}
}

func expectAddresses(t *testing.T, client *kgo.Client, want int) {
	t.Helper()
	if got := len(client.SeedBrokers()); got != want {
		t.Errorf("the client uses %d addresses, want %d", got, want)
	}
}

func TestHangingAddressIsLeftOutUntilItResponds(t *testing.T) {
	for name, c := range map[string]struct {
		condition  condition
		tls, later bool
	}{
		"frozen":          {condition: frozen},
		"frozen with TLS": {condition: frozen, tls: true},
		"dropping":        {condition: dropping},
		"frozen later":    {condition: frozen, later: true},
	} {
		for _, address := range []string{"a:1", "b:1"} {
			t.Run(name+" "+address, func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					n := newNetwork(t)
					n.tls = c.tls
					client := n.client(t)
					if c.later {
						lookUp(t, client, time.Millisecond)
					}

					n.conditions.Store(address, c.condition)
					lookUp(t, client, 2*time.Second)
					time.Sleep(3 * time.Minute)
					lookUp(t, client, time.Millisecond)
					expectAddresses(t, client, 1)

					n.conditions.Store(address, healthy)
					time.Sleep(time.Minute + probeTimeout)
					expectAddresses(t, client, 2)
				})
			})
		}
	}
}

// The client still knows the broker, which the cluster has removed in the meantime.
func TestFrozenMemberIsForgotten(t *testing.T) {
	for member := range 2 { // one of them is next in the client's order
		synctest.Test(t, func(t *testing.T) {
			n := new(network)
			cluster, err := kfake.NewCluster(kfake.NumBrokers(2), kfake.Ports(9092, 9093), kfake.ListenFn(n.Listen))
			if err != nil {
				t.Fatal(err)
			}
			defer cluster.Close()

			addresses := cluster.ListenAddrs()
			n.broker = addresses[1-member]
			client, err := NewClient([]kgo.Opt{kgo.SeedBrokers(addresses...), kgo.Dialer(n.dial), kgo.DisableClientMetrics(), kgo.MaxVersions(kversion.V3_9_0())})
			if err != nil {
				t.Fatal(err)
			}
			defer client.Close()
			if _, err := kmsg.NewPtrMetadataRequest().RequestWith(t.Context(), client.Broker(member)); err != nil {
				t.Fatal(err)
			}

			n.conditions.Store(addresses[member], frozen)
			if err := cluster.RemoveNode(int32(member)); err != nil {
				t.Fatal(err)
			}
			lookUp(t, client, 2*time.Second)
		})
	}
}

func TestPingPassesAHangingAddress(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := newNetwork(t)
		n.conditions.Store("a:1", frozen)

		ctx, cancel := context.WithTimeout(t.Context(), 2*time.Second)
		defer cancel()
		if err := Ping(ctx, n.client(t)); err != nil {
			t.Error(err)
		}
	})
}

func TestHealthyAndRefusingAddressesAreNotProbed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := newNetwork(t)
		plain, err := kgo.NewClient(kgo.SeedBrokers("a:1", "b:1"), kgo.Dialer(n.dial), kgo.DisableClientMetrics())
		if err != nil {
			t.Fatal(err)
		}
		lookUp(t, plain, time.Millisecond)
		time.Sleep(2 * probeInterval)
		plain.Close()
		want := n.dials.Swap(0)

		client := n.client(t)
		lookUp(t, client, time.Millisecond)
		time.Sleep(2 * probeInterval)
		if got := n.dials.Load(); got != want {
			t.Errorf("%d connections were opened, and %d without a selector", got, want)
		}

		n.conditions.Store("a:1", refusing)
		lookUp(t, client, 2*time.Second)
		expectAddresses(t, client, 2)
	})
}

func TestAddressReturnsWhenTheOtherFails(t *testing.T) {
	for _, first := range []condition{healthy, frozen} { // if none responds, all are used
		synctest.Test(t, func(t *testing.T) {
			n := newNetwork(t)
			n.conditions.Store("a:1", frozen)
			client := n.client(t)
			lookUp(t, client, 2*time.Second)
			time.Sleep(probeTimeout)

			n.conditions.Store("a:1", first)
			n.conditions.Store("b:1", refusing)
			time.Sleep(time.Second)
			if err := client.UpdateSeedBrokers("b:1"); err != nil { // closes the open connection, as the broker would
				t.Fatal(err)
			}
			lookUp(t, client, time.Minute)
			time.Sleep(probeTimeout + time.Second)
			expectAddresses(t, client, 2)
		})
	}
}

func TestSlowAddressesStayInUse(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := newNetwork(t)
		n.conditions.Store("a:1", slow)
		n.conditions.Store("b:1", slow)
		client := n.client(t)
		lookUp(t, client, 7*time.Second)
		expectAddresses(t, client, 2)
	})
}

func TestComparisonDoesNotAwaitAHangingAddress(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := newNetwork(t)
		n.conditions.Store("a:1", frozen)
		s := New(n.client(t), slog.New(slog.DiscardHandler))
		go func() { _ = s.Run(t.Context()) }()

		began := time.Now()
		<-s.Compare()
		if waited := time.Since(began); waited != grace {
			t.Errorf("the comparison took %v", waited)
		}

		time.Sleep(tolerance)
		s.mu.Lock()
		defer s.mu.Unlock()
		if list := s.listLocked(); !slices.Equal(list, []string{"b:1"}) {
			t.Errorf("%v were chosen", list)
		}
	})
}
