package sink

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"walrelay/router"
)

func numbered(n int) router.Record {
	return router.Record{Topic: "t", Key: []byte("k"), Value: fmt.Append(nil, n)}
}

// A new client caches the limit of every topic that it produces to, whether or not a lookup has preceded that.
func TestRaisedLimitAppliesAfterAClientReplacement(t *testing.T) {
	t.Parallel()
	k := startFake(t)
	p := start(t, k, nil)
	for i, topic := range []string{"a", "b"} {
		k.create(t, topic, 1, map[string]string{"max.message.bytes": "2000"})
		p.send(uint64(i), topic, "k", "small")
		p.acks.wait(t, i+1)
		k.setLimit(t, topic, 20000)
	}

	p.Revalidate()
	large := strings.Repeat("x", 5000)
	p.send(2, "a", "k", large) // replaces the client
	p.send(3, "b", "k", "small")
	p.acks.wait(t, 4)
	p.send(4, "b", "k", large)
	if failed := p.acks.wait(t, 5); len(failed) > 0 {
		t.Errorf("failures: %v", failed)
	}
}

// kgo fails a record in three places if Metadata denies its topic. It logs that only for a buffered record.
func TestDeniedMetadataIsNotOvertaken(t *testing.T) {
	t.Parallel()
	for _, place := range []string{"buffered", "known topic", "new topic"} {
		t.Run(place, func(t *testing.T) {
			t.Parallel()
			k := startFake(t, kfake.SeedTopics(1, "t"))
			delay := &delayedFailure{failed: make(chan struct{}), release: make(chan struct{})}
			p := start(t, k, nil, kgo.WithHooks(delay))
			before := 0
			if place != "new topic" {
				before = 1
				p.send(0, "t", "k", "0")
				p.acks.wait(t, 1)
			}

			first := p.admitted(t, 1, numbered(1))
			second := p.admitted(t, 2, numbered(2))
			denial := k.fake.Fault(kfake.Fault{Keys: []kmsg.Key{kmsg.Metadata}, Topic: "t", Err: kerr.TopicAuthorizationFailed, Count: -1})
			switch place {
			case "buffered":
				k.fake.Fault(kfake.Fault{Keys: []kmsg.Key{kmsg.Produce}, Err: kerr.NotEnoughReplicas})
			case "known topic":
				p.client.Load().ForceMetadataRefresh()
				if err := denial.Wait(t.Context(), 2); err != nil {
					t.Fatal(err)
				}
			}

			p.mode.submit(first)
			delay.await(t)
			denial.Remove()
			time.Sleep(4 * metadataMinAge)
			written := k.fake.Fault(kfake.Fault{Keys: []kmsg.Key{kmsg.Produce}, Observe: true, Count: -1})
			p.mode.submit(second)
			ctx, done := context.WithTimeout(t.Context(), 2*time.Second)
			defer done()

			_ = written.Wait(ctx, 1)
			close(delay.release)
			if failed := p.acks.wait(t, before+2); failed[1] != nil && failed[2] == nil {
				t.Errorf("record 2 was written although record 1 failed with %v", failed[1])
			}
		})
	}
}

// kgo fails a single record, without a log entry, if it exceeds kgo's own limit or names a partition that kgo does not know.
// The next record must not be written, even if it could share a batch with an earlier one.
func TestRecordThatKgoRefusesIsNotOvertaken(t *testing.T) {
	t.Parallel()
	faults := map[string]func(*kgo.Record){
		"size":      func(r *kgo.Record) { r.Value = make([]byte, 5000) },
		"partition": func(r *kgo.Record) { r.Partition = 8 },
	}

	for _, c := range []struct {
		name, fault string
		known       bool // kgo has the topic's metadata
		opts        []kgo.Opt
	}{
		{name: "size, new topic", fault: "size"},
		{name: "size, known topic", fault: "size", known: true},
		{name: "partition, new topic", fault: "partition"},
		{name: "partition, known topic", fault: "partition", known: true},
		{name: "the caller's partitioner", fault: "size", opts: []kgo.Opt{kgo.RecordPartitioner(kgo.StickyPartitioner())}},
	} {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			k := startFake(t)
			k.create(t, "t", 1, map[string]string{"max.message.bytes": "2000"})
			delay := &delayedFailure{failed: make(chan struct{}), release: make(chan struct{})}
			p := start(t, k, nil, append(c.opts, kgo.WithHooks(delay), kgo.ManualFlushing())...)
			before := 0
			if c.known {
				before = 1
				p.mode.submit(p.admitted(t, 0, numbered(0)))
				if err := p.Flush(t.Context()); err != nil {
					t.Fatal(err)
				}
			}

			entries := []*Entry{p.admitted(t, 1, numbered(1)), p.admitted(t, 2, numbered(2)), p.admitted(t, 3, numbered(3))}
			faults[c.fault](&entries[1].kafka)
			for _, e := range entries {
				p.mode.submit(e)
			}
			delay.await(t)

			flushed := make(chan error)
			go func() { flushed <- p.Flush(t.Context()) }()
			k.read(t, "t", before+1)
			close(delay.release)
			if err := <-flushed; err != nil {
				t.Fatal(err)
			}

			failed := p.acks.wait(t, before+3)
			if failed[1] != nil || failed[2] == nil || !errors.Is(failed[3], failed[2]) {
				t.Errorf("failures: %v, want the error of record 2 for records 2 and 3", failed)
			}
			if n := int(k.end(t, "t")); n != before+1 {
				t.Errorf("%d records were written, want %d", n, before+1)
			}
		})
	}
}

// kgo must not reuse the sequence numbers of a failed batch. The broker may have that batch, and would
// acknowledge the next one as its duplicate without writing it.
func TestSequenceOfAFailedBatchIsNotReused(t *testing.T) {
	t.Parallel()
	k := startFake(t, kfake.SeedTopics(1, "t"))
	batches := make(chan [3]int64, 10)
	k.fake.ControlKey(int16(kmsg.Produce), func(r kmsg.Request) (kmsg.Response, error, bool) {
		var b kmsg.RecordBatch
		_ = b.ReadFrom(r.(*kmsg.ProduceRequest).Topics[0].Partitions[0].Records)
		batches <- [3]int64{b.ProducerID, int64(b.ProducerEpoch), int64(b.FirstSequence)}
		return nil, nil, false
	})

	k.fake.Fault(kfake.Fault{Keys: []kmsg.Key{kmsg.Produce}, Err: kerr.UnknownServerError})
	p := start(t, k, nil)
	p.send(1, "t", "k", "1")
	if failed := p.acks.wait(t, 1); !errors.Is(failed[1], kerr.UnknownServerError) {
		t.Fatalf("failures: %v", failed)
	}

	p.send(2, "t", "other", "2")
	p.acks.wait(t, 2)
	if first, second := <-batches, <-batches; first == second {
		t.Errorf("both batches have the producer id, epoch and sequence number %v", first)
	}
}

// A broker accepts any sequence number from a producer that is new to a partition with records. kgo must
// therefore send no second batch until the first has been accepted.
func TestFirstBatchOfAPartitionIsSentAlone(t *testing.T) {
	t.Parallel()
	k := startFake(t, kfake.SeedTopics(1, "t", "other"))
	sent := &produceCounter{make(chan struct{}, 10)}
	p := start(t, k, nil, kgo.WithHooks(sent))
	p.send(0, "other", "k", "0") // allows several requests in flight
	p.acks.wait(t, 1)
	<-sent.requests
	respond := make(chan struct{})
	k.fake.ControlKey(int16(kmsg.Produce), func(kmsg.Request) (kmsg.Response, error, bool) {
		k.fake.DropControl()
		k.fake.SleepControl(func() { <-respond })
		return nil, nil, false
	})

	p.send(1, "t", "k", "1")
	<-sent.requests
	p.send(2, "t", "k", "2")

	select {
	case <-sent.requests:
		t.Error("the second batch was sent before the first was accepted")
	case <-time.After(time.Second):
	}
	close(respond)
	p.acks.wait(t, 3)
}

type produceCounter struct{ requests chan struct{} }

func (c *produceCounter) OnBrokerWrite(_ kgo.BrokerMetadata, key int16, _ int, _, _ time.Duration, _ error) {
	if key == int16(kmsg.Produce) {
		c.requests <- struct{}{}
	}
}
