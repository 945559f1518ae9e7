package sink

import (
	"errors"
	"fmt"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"walrelay/router"
)

const quietRoundTrip = 100 * time.Millisecond

// startQuiet returns a producer for a distant broker, on which each partition of topic "t" has acknowledged a record.
func startQuiet(t *testing.T, partitions int32, change func(*Config)) (*running, *brokerModel) {
	m := startModel(t, brokerDelays{service: []time.Duration{0}, distance: quietRoundTrip})
	if err := m.fake.CreateTopic("t", partitions, nil); err != nil {
		t.Fatal(err)
	}

	p := start(t, m.kafka, change, kgo.Dialer(m.dial))
	p.burst(partitions, 1)
	return p, m
}

// burst sends some records to each partition of topic "t", and returns the time until all are acknowledged.
func (r *running) burst(partitions int32, each int) time.Duration {
	began := time.Now()
	to := newAcks()
	n := int(partitions) * each
	for i := range n {
		if err := r.offer(to, uint64(i), router.Record{Topic: "t", Placed: true, Partition: int32(i / each)}); err != nil {
			r.t.Fatal(err)
		}
	}

	r.SendNow()
	if failed := to.wait(r.t, n); len(failed) > 0 {
		r.t.Fatalf("failed: %v", failed)
	}
	return time.Since(began)
}

// A broker that has forgotten the producer would accept a second batch, so it must get none before it has accepted the first.
func TestQuietPartitionGetsOneBatchAtATime(t *testing.T) {
	for _, partitioner := range Partitioners() {
		for _, code := range []*kerr.Error{kerr.MessageTooLarge, kerr.NotEnoughReplicas} {
			t.Run(fmt.Sprint(partitioner, " ", code.Message), func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) { testQuietPartition(t, partitioner, code) })
			})
		}
	}
}

func testQuietPartition(t *testing.T, partitioner Partitioner, code *kerr.Error) {
	const partitions = 7
	p, m := startQuiet(t, partitions, func(c *Config) { c.Partitioner = partitioner })
	quiet, _ := partitioner.Partition([]byte("k"), partitions)

	// The topic's other partitions stay busy.
	busy := newAcks()
	for i := range 3 * partitions {
		other := (quiet + 1 + int32(i%(partitions-1))) % partitions
		if err := p.offer(busy, uint64(i), router.Record{Topic: "t", Placed: true, Partition: other}); err != nil {
			t.Fatal(err)
		}
		busy.wait(t, i+1)
	}

	before := m.requests()
	m.fake.Fault(kfake.Fault{Keys: []kmsg.Key{kmsg.Produce}, Err: code, Count: 1})
	for token := range uint64(3) {
		p.send(token, "t", "k", "v")
		p.SendNow()
		time.Sleep(quietRoundTrip / 5)
	}
	if n := m.requests() - before; n != 1 {
		t.Errorf("%d requests before the first response, want 1", n)
	}

	failed := p.acks.wait(t, 3)
	for token := range uint64(3) {
		if err := failed[token]; code.Retriable != (err == nil) || (err != nil && !errors.Is(err, code)) {
			t.Errorf("record %d: got %v", token, err)
		}
	}
	if !slices.Equal(p.acks.order, []uint64{0, 1, 2}) {
		t.Errorf("reported in the order %v", p.acks.order)
	}
}

func TestQuietPartitionsCostOneRoundTripInAll(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const partitions = 100
		p, _ := startQuiet(t, partitions, nil)
		for _, c := range []struct {
			silence    time.Duration
			each       int
			roundTrips time.Duration
		}{{0, 20, 1}, {quietAfter, 20, 2}, {0, 20, 1}, {quietAfter, 1, 1}} {
			time.Sleep(c.silence)
			if took := p.burst(partitions, c.each); took > c.roundTrips*quietRoundTrip+time.Millisecond {
				t.Errorf("after %v of silence, %d records for each partition take %v, want %d round trips", c.silence, c.each, took, c.roundTrips)
			}
		}
	})
}

// Flush and a replacement of the client cover the records that wait outside it.
func TestRecordsThatWaitForAQuietPartitionAreOutstanding(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p, m := startQuiet(t, 1, nil)
		time.Sleep(quietAfter)
		p.send(0, "t", "k", "v")
		p.send(1, "t", "k", "v")
		if err := p.Flush(t.Context()); err != nil || p.Outstanding() > 0 {
			t.Errorf("%d records are outstanding after Flush (%v)", p.Outstanding(), err)
		}

		time.Sleep(quietAfter)
		m.fake.Fault(kfake.Fault{Keys: []kmsg.Key{kmsg.Produce}, Err: kerr.NotEnoughReplicas, Count: -1})
		p.send(2, "t", "k", "v")
		p.send(3, "t", "k", "v")
		p.GiveBack()
		if failed := p.acks.wait(t, 4); !errors.Is(failed[2], kgo.ErrClientClosed) || !errors.Is(failed[3], kgo.ErrClientClosed) {
			t.Errorf("failures: %v, want records 2 and 3", failed)
		}
	})
}

// A record that was not counted is acknowledged late, which makes its partition active while another record waits.
func TestUncountedRecordsOvertakeNone(t *testing.T) {
	var q quietPartitions
	q.setPartitions("t", 1, Murmur2.forClient())
	began := time.Now()
	admit := func(after time.Duration, want bool) *Entry {
		t.Helper()
		e := &Entry{receipt: receipt{producedAt: began.Add(after)}}
		if got := q.admit(e); got != want {
			t.Fatalf("after %v: admitted %v, want %v", after, got, want)
		}
		return e
	}

	q.acknowledged(admit(0, true), began)
	late := admit(quietAfter/2, true)
	if late.partition != anyPartition {
		t.Error("a record was counted although no partition is quiet")
	}

	admit(quietAfter, true)
	admit(quietAfter, false)
	q.acknowledged(late, began.Add(2*quietAfter))
	admit(2*quietAfter, false)
	admit(2*quietAfter, false)
}
