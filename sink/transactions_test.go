package sink

import (
	"context"
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"walrelay/checkpoint"
	"walrelay/router"
)

// saver is a checkpointSaver that stores a record's token, its number in the test, as the checkpoint's XID.
type saver struct {
	*acks
	settled atomic.Bool
}

func (s *saver) Save(token uint64, to *checkpoint.Record) {
	to.Timeline = 1
	to.Position.XID = uint32(token)
	if !s.settled.Load() {
		to.Unsettled = append(to.Unsettled, checkpoint.Pending{Row: checkpoint.Row{RowID: int64(token)}})
	}
}

// result returns the outcome of the record's transaction.
func (s *saver) result(token uint64) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.err[token]
}

// startExactlyOnce starts a transactional producer.
func startExactlyOnce(t testing.TB, k *kafka, change func(*Config), opts ...kgo.Opt) *running {
	return start(t, k, func(c *Config) {
		c.Transactional = true
		if change != nil {
			change(c)
		}
	}, opts...)
}

func (r *running) resume(t testing.TB, shard string) checkpoint.Record {
	t.Helper()
	s, err := r.Resume(t.Context(), shard)
	if err != nil {
		t.Fatal(err)
	}
	return s
}

// produceFor produces a record whose result goes to the saver.
func (r *running) produceFor(t testing.TB, to *saver, token uint64, topic string) {
	t.Helper()
	if err := r.offer(to, token, router.Record{Topic: topic, Key: []byte("k"), Value: fmt.Append(nil, token)}); err != nil {
		t.Fatal(err)
	}
}

// committed returns the values that a read_committed consumer reads.
func (k *kafka) committed(t testing.TB, topic string) (values []string) {
	t.Helper()
	ends, err := k.admin.ListEndOffsets(t.Context(), topic)
	if err != nil {
		t.Fatal(err)
	}

	client, err := kgo.NewClient(kgo.SeedBrokers(k.brokers...), kgo.ConsumeTopics(topic), kgo.FetchIsolationLevel(kgo.ReadCommitted()), kgo.KeepControlRecords())
	if err != nil {
		t.Fatal(err)
	}
	defer client.Close()

	var left int64
	next := map[int32]int64{}
	for _, p := range ends[topic] {
		left += p.Offset
	}

	ctx, cancel := context.WithTimeout(t.Context(), waitTimeout)
	defer cancel()
	for read := int64(0); read < left; {
		fetches := client.PollFetches(ctx)
		if ctx.Err() != nil {
			t.Fatalf("topic %s cannot be read to its end", topic)
		}

		fetches.EachRecord(func(r *kgo.Record) {
			read += r.Offset + 1 - next[r.Partition]
			next[r.Partition] = r.Offset + 1
			if !r.Attrs.IsControl() {
				values = append(values, string(r.Value))
			}
		})
	}
	return values
}

// Events and their checkpoint are committed together.
func TestTransactionIncludesCheckpoint(t *testing.T) {
	k := anyKafka(t)
	topic := name(t, "events")
	r := startExactlyOnce(t, k, nil)
	shard := name(t, "shard")
	if s := r.resume(t, shard); s.Timeline != 0 {
		t.Errorf("there is a position before the first event: %+v", s)
	}

	to := &saver{acks: newAcks()}
	const n = 500
	for token := range uint64(n) {
		r.produceFor(t, to, token+1, topic)
	}

	r.SendNow()
	to.wait(t, n)
	if got := k.committed(t, topic); len(got) != n {
		t.Errorf("%d events are committed, want %d", len(got), n)
	}

	s := r.resume(t, shard)
	if s.Position.XID != n || len(s.Unsettled) != 1 || s.Unsettled[0].Row.RowID != n {
		t.Errorf("saved is %+v, want the position %d", s, n)
	}
	if s := r.resume(t, name(t, "other")); s.Timeline != 0 {
		t.Errorf("another table has this one's position: %+v", s)
	}
}

// A former leader cannot commit after its successor has resumed.
func TestFencedProducerCommitsNothing(t *testing.T) {
	k := anyKafka(t)
	topic := name(t, "events")
	shard := name(t, "shard")
	old := startExactlyOnce(t, k, func(c *Config) { c.TransactionInterval = time.Second })
	young := startExactlyOnce(t, k, nil)
	old.resume(t, shard)
	a := &saver{acks: newAcks()}
	old.produceFor(t, a, 1, topic)
	old.SendNow()
	a.wait(t, 1)
	old.produceFor(t, a, 2, topic) // not committed: the interval is 1 s
	if s := young.resume(t, shard); s.Position.XID != 1 {
		t.Errorf("the successor resumes from %+v, want 1", s)
	}

	b := &saver{acks: newAcks()}
	young.produceFor(t, b, 2, topic)
	young.SendNow()
	b.wait(t, 1)
	old.SendNow()
	a.wait(t, 2)
	if err := a.result(2); err == nil || Classify(err) != Session {
		t.Errorf("the fenced producer got %v", err)
	}
	old.log.await(t, "kafka fenced the transactional producer")
	if got := k.committed(t, topic); strings.Join(got, " ") != "1 2" {
		t.Errorf("committed is %v", got)
	}
}

// A rejected record aborts its transaction and fails later ones, so that no event overtakes it.
func TestRejectedRecordStopsEverything(t *testing.T) {
	k := startFake(t)
	topic := name(t, "events")
	shard := name(t, "shard")
	r := startExactlyOnce(t, k, nil)
	r.resume(t, shard)
	to := &saver{acks: newAcks()}
	r.produceFor(t, to, 1, topic)
	r.SendNow()
	to.wait(t, 1)
	k.fake.Fault(kfake.Fault{Keys: []kmsg.Key{kmsg.Produce}, Topic: topic, Err: kerr.InvalidRecord, Count: 1})

	for token := uint64(2); token < 10; token++ {
		r.produceFor(t, to, token, topic)
	}

	r.SendNow()
	to.wait(t, 9)
	if err := to.result(2); Classify(err) != Row {
		t.Errorf("the session got %v, which is not the record's own error", err)
	}

	r.produceFor(t, to, 10, topic)
	to.wait(t, 10)
	if to.result(10) == nil {
		t.Error("an event was committed after one that was not")
	}
	if s := r.resume(t, shard); s.Position.XID != 1 {
		t.Errorf("the position is %+v", s)
	}
	if got := k.committed(t, topic); strings.Join(got, " ") != "1" {
		t.Errorf("committed is %v", got)
	}
}

// If the commit response is lost, the next session learns the outcome from the checkpoint.
func TestResumeResolvesUnknownCommit(t *testing.T) {
	k := startFake(t)
	topic := name(t, "events")
	shard := name(t, "shard")
	r := startExactlyOnce(t, k, nil)
	r.resume(t, shard)
	to := &saver{acks: newAcks()}
	k.fake.Fault(kfake.Fault{Keys: []kmsg.Key{kmsg.EndTxn}, Err: kerr.UnknownServerError, Count: 1})
	r.produceFor(t, to, 1, topic)
	r.SendNow()
	to.wait(t, 1)
	if err := to.result(1); err == nil || Classify(err) != Session {
		t.Errorf("got %v", err)
	}

	s := r.resume(t, shard)
	if got := k.committed(t, topic); (len(got) == 1) != (s.Position.XID == 1) {
		t.Errorf("committed is %v, and the position %+v", got, s)
	}
}

// An idle producer writes a final checkpoint once all published rows are marked or deleted.
func TestIdleCheckpoint(t *testing.T) {
	t.Parallel()
	k := startFake(t)
	topic := name(t, "events")
	shard := name(t, "shard")
	r := startExactlyOnce(t, k, nil)
	r.resume(t, shard)
	to := &saver{acks: newAcks()}
	r.produceFor(t, to, 1, topic)
	r.SendNow()
	to.wait(t, 1)
	to.settled.Store(true)

	for deadline := time.Now().Add(waitTimeout); ; time.Sleep(10 * time.Millisecond) {
		value, err := peekCheckpoint(t.Context(), k.client, "test-"+shard)
		if err != nil {
			t.Fatal(err)
		}
		if s, err := checkpoint.ParseRecord(value); err != nil || s.Position.XID == 1 && len(s.Unsettled) == 0 {
			if err != nil {
				t.Fatal(err)
			}
			return
		}
		if time.Now().After(deadline) {
			t.Fatal("a settled row is never taken off the record")
		}
	}
}

// An error that prevents transactions names the setting and the fix.
func TestTransactionsDenied(t *testing.T) {
	for _, c := range []struct {
		err  *kerr.Error
		want string
	}{
		{kerr.TransactionalIDAuthorizationFailed, "KAFKA_TRANSACTIONAL_ID"},
		{kerr.InvalidTransactionTimeout, "transaction.max.timeout.ms to 15000"},
	} {
		k := startFake(t)
		r := startExactlyOnce(t, k, nil)
		k.fake.Fault(kfake.Fault{Keys: []kmsg.Key{kmsg.InitProducerID}, Err: c.err, Count: -1})
		_, err := r.Resume(t.Context(), "shard")
		if err == nil || Classify(err) != Fatal || !strings.Contains(err.Error(), c.want) || !strings.Contains(err.Error(), "RELAY_DELIVERY") {
			t.Errorf("%s: %v", c.err.Message, err)
		}
	}
}

// If the checkpoint cannot be written, no event is committed.
func TestNoCommitWithoutCheckpoint(t *testing.T) {
	k := startFake(t)
	topic := name(t, "events")
	shard := name(t, "shard")
	r := startExactlyOnce(t, k, nil)
	r.resume(t, shard)
	k.fake.Fault(kfake.Fault{Keys: []kmsg.Key{kmsg.Produce}, Topic: CheckpointTopic, Err: kerr.InvalidRecord, Count: 1})
	to := &saver{acks: newAcks()}
	r.produceFor(t, to, 1, topic)
	r.SendNow()
	to.wait(t, 1)
	if err := to.result(1); err == nil || Classify(err) != Session {
		t.Errorf("got %v, want a checkpoint error of class Session", err)
	}
	if got := k.committed(t, topic); len(got) > 0 {
		t.Errorf("%v is committed, and no position with it", got)
	}
}
