package sink

import (
	"crypto/tls"
	"log/slog"
	"math"
	"net"
	"reflect"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
)

func TestOptionsThatBreakOrderAreRefused(t *testing.T) {
	t.Parallel()
	cfg := start(t, startFake(t), nil).cfg
	options := map[string][]kgo.Opt{
		"DisableIdempotentWrite":             {kgo.DisableIdempotentWrite()},
		"AllowIdempotentProduceCancellation": {kgo.AllowIdempotentProduceCancellation()},
	}

	for name, opts := range options {
		_, err := New(cfg, prometheus.NewRegistry(), slog.New(slog.DiscardHandler), opts...)
		if err == nil || !strings.Contains(err.Error(), "kgo."+name+" is not supported") {
			t.Errorf("%s: got %v", name, err)
		}
	}
}

// Programs that pass these options keep running, and the client still fails no record by itself.
func TestLimitsOnRecordsAreIgnored(t *testing.T) {
	t.Parallel()
	p := start(t, startFake(t), nil, kgo.RecordRetries(3), kgo.RecordDeliveryTimeout(time.Minute), kgo.MaxBufferedRecords(10), kgo.MaxBufferedBytes(1000),
		kgo.RecordPartitioner(kgo.RoundRobinPartitioner()))
	want := map[string]int64{"RecordRetries": math.MaxInt, "RecordDeliveryTimeout": 0, "MaxBufferedRecords": maxBuffered, "MaxBufferedBytes": 0}
	for name, value := range want {
		if got := reflect.ValueOf(p.client.Load().OptValue(name)).Int(); got != value {
			t.Errorf("%s is %d, want %d", name, got, value)
		}
	}
}

func TestCallersTLSOptionApplies(t *testing.T) {
	t.Parallel()
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer listener.Close()

	start(t, &kafka{brokers: []string{listener.Addr().String()}}, nil, kgo.DialTLSConfig(new(tls.Config)))
	conn, err := listener.Accept()
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()

	const handshake = 22 // the content type of the first TLS record
	first := make([]byte, 1)
	if _, err := conn.Read(first); err != nil || first[0] != handshake {
		t.Errorf("the connection starts with %v (%v)", first, err)
	}
}

// startLeased returns a producer that has published one record, and whose lease then expired while
// it buffered two more.
func startLeased(t *testing.T, k *kafka) (p *running, valid *atomic.Bool) {
	valid = new(atomic.Bool)
	valid.Store(true)
	refused := make(chan struct{}, 1)
	p = start(t, k, nil, kgo.Dialer(new(net.Dialer).DialContext)) // the check also covers a dialer of the caller
	p.RequireLease(func() bool {
		ok := valid.Load()
		if !ok {
			notify(refused)
		}
		return ok
	})

	p.send(0, "t", "k", "0")
	p.acks.wait(t, 1)
	valid.Store(false)
	p.send(1, "t", "k", "1")
	p.send(2, "t", "k", "2")

	for range 2 { // the first attempt, and a retry on a new connection
		select {
		case <-refused:
		case <-time.After(waitTimeout):
			t.Fatal("the lease was not checked")
		}
	}

	if n := k.end(t, "t"); n != 1 {
		t.Fatalf("%d records were written, want 1", n)
	}
	return p, valid
}

func TestRecordsAreNotSentWithoutALease(t *testing.T) {
	t.Parallel()
	k := startFake(t, kfake.SeedTopics(1, "t"))
	p, _ := startLeased(t, k)
	p.GiveBack()
	if failed := p.acks.wait(t, 3); len(failed) != 2 || k.end(t, "t") != 1 {
		t.Errorf("failures: %v; %d records were written", failed, k.end(t, "t"))
	}
}

func TestRenewedLeaseSendsRecordsInOrder(t *testing.T) {
	t.Parallel()
	k := startFake(t, kfake.SeedTopics(1, "t"))
	p, valid := startLeased(t, k)
	valid.Store(true)
	if failed := p.acks.wait(t, 3); len(failed) > 0 {
		t.Fatal(failed)
	}

	got := ""
	for _, r := range k.read(t, "t", 3)[0] {
		got += string(r.Value)
	}
	if got != "012" {
		t.Errorf("order %s, want 012", got)
	}
}
