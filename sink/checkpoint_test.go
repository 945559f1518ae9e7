package sink

import (
	"bytes"
	"errors"
	"math/rand/v2"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/kversion"
)

// The checkpoint is found despite other relays' records, aborted records, and an open transaction
// that holds back the last stable offset.
func TestLastCheckpointIsFound(t *testing.T) {
	t.Parallel()
	k := anyKafka(t)
	topic := name(t, "events")
	mine := name(t, "mine")
	other := name(t, "other")
	r := startExactlyOnce(t, k, nil)
	neighbour := startExactlyOnce(t, k, func(c *Config) { c.TransactionInterval = time.Second })
	r.resume(t, mine)
	neighbour.resume(t, other)
	a := &saver{acks: newAcks()}
	b := &saver{acks: newAcks()}
	open, err := kgo.NewClient(kgo.SeedBrokers(k.brokers...), kgo.TransactionalID(name(t, "open")))
	if err != nil {
		t.Fatal(err)
	}
	defer open.Close()
	if err := open.BeginTransaction(); err != nil {
		t.Fatal(err)
	}
	if err := open.ProduceSync(t.Context(), &kgo.Record{Topic: CheckpointTopic, Key: []byte("open")}).FirstErr(); err != nil {
		t.Fatal(err)
	}

	r.produceFor(t, a, 1, topic)
	r.SendNow()
	a.wait(t, 1)

	for token := uint64(1); token <= 30; token++ {
		neighbour.produceFor(t, b, token, topic)
		neighbour.SendNow()
		b.wait(t, int(token))
	}

	if s := r.resume(t, mine); s.Position.XID != 1 {
		t.Errorf("the position is %+v, want 1", s)
	}
	if s := neighbour.resume(t, other); s.Position.XID != 30 {
		t.Errorf("the neighbour's position is %+v, want 30", s)
	}
	if err := open.EndTransaction(t.Context(), kgo.TryAbort); err != nil {
		t.Error(err)
	}
}

// With an inter.broker.protocol.version below 2.8, Kafka 3 offers the fetches that require topic ids, but reports no id.
func TestCheckpointIsFoundWithoutTopicIDs(t *testing.T) {
	t.Parallel()
	versions := kversion.V3_5_0()
	versions.SetMaxKeyVersion(kmsg.Metadata.Int16(), 9) // the last version without ids
	s := startEventStream(t, versions)
	if saved := s.resume(t, "shard"); saved.Position.XID != 1 {
		t.Errorf("the checkpoint follows event %d, want 1", saved.Position.XID)
	}
}

// doctor fails on a problem, and skips the check on an error.
func TestUnreadableCheckpointIsAProblem(t *testing.T) {
	t.Parallel()
	type answer = kmsg.FetchResponseTopicPartition
	damaged := tombstoneBatch("key", time.Now())
	damaged[len(damaged)-2]++

	s := startEventStream(t, kversion.Stable())
	var current atomic.Pointer[answer]
	s.k.fake.ControlKey(kmsg.Fetch.Int16(), func(request kmsg.Request) (kmsg.Response, error, bool) {
		s.k.fake.KeepControl()
		response := request.ResponseKind().(*kmsg.FetchResponse)
		response.Topics = []kmsg.FetchResponseTopic{{Partitions: []answer{*current.Load()}}}
		return response, nil, true
	})

	for name, c := range map[string]struct {
		answer  answer
		problem bool
	}{
		"unsupported request": {answer{ErrorCode: kerr.UnsupportedVersion.Code}, true},
		"damaged segment":     {answer{ErrorCode: kerr.CorruptMessage.Code}, true},
		"wrong checksum":      {answer{RecordBatches: damaged}, true},
		"wrong length":        {answer{HighWatermark: 100}, true},
		"lagging new leader":  {answer{HighWatermark: 0}, false},
		"another leader":      {answer{ErrorCode: kerr.NotLeaderForPartition.Code}, false},
		"truncated log":       {answer{ErrorCode: kerr.OffsetOutOfRange.Code}, false},
		"timeout":             {answer{ErrorCode: kerr.RequestTimedOut.Code}, false},
		"missing ACL":         {answer{ErrorCode: kerr.TopicAuthorizationFailed.Code}, false}, // doctor has a check of its own
	} {
		current.Store(&c.answer)
		problem, hint, err := s.cfg.CheckCheckpoint(t.Context(), s.k.client, "shard")
		if (problem != "") != c.problem || (hint != "") != c.problem || (err == nil) != c.problem {
			t.Errorf("%s: got problem %q, hint %q and error %v", name, problem, hint, err)
		}

		isDamaged := c.answer.RecordBatches != nil || c.answer.HighWatermark > 0 || c.answer.ErrorCode == kerr.CorruptMessage.Code
		if strings.Contains(hint, "delete the topic") != isDamaged {
			t.Errorf("%s: got hint %q", name, hint)
		}
	}
}

// A healthy broker can return no records below its high watermark, and omits the partition if a quota is exceeded.
func TestEmptyFetchIsRepeated(t *testing.T) {
	t.Parallel()
	s := startEventStream(t, kversion.Stable())
	empty := []kmsg.FetchResponseTopic{{Partitions: []kmsg.FetchResponseTopicPartition{{HighWatermark: 100}}}}
	answers := [][]kmsg.FetchResponseTopic{empty, nil, empty}
	s.k.fake.ControlKey(kmsg.Fetch.Int16(), func(request kmsg.Request) (kmsg.Response, error, bool) {
		if request.(*kmsg.FetchRequest).MaxWaitMillis == 0 {
			t.Error("the broker may not wait for records")
		}

		response := request.ResponseKind().(*kmsg.FetchResponse)
		response.Topics = answers[0]
		answers = answers[1:]
		s.k.fake.KeepControl()
		if len(answers) == 0 {
			s.k.fake.DropControl()
		}
		return response, nil, true
	})

	if saved := s.resume(t, "shard"); saved.Position.XID != 1 {
		t.Errorf("the checkpoint follows event %d, want 1", saved.Position.XID)
	}
}

func TestAdviceForDamagedCheckpointTopic(t *testing.T) {
	t.Parallel()
	s := startEventStream(t, kversion.Stable())
	s.k.fake.ControlKey(kmsg.Fetch.Int16(), func(request kmsg.Request) (kmsg.Response, error, bool) {
		s.k.fake.KeepControl()
		response := request.ResponseKind().(*kmsg.FetchResponse)
		response.Topics = []kmsg.FetchResponseTopic{{Partitions: []kmsg.FetchResponseTopicPartition{{HighWatermark: 100}}}}
		return response, nil, true
	})
	if _, err := s.Resume(t.Context(), "shard"); err == nil || !strings.Contains(err.Error(), "run walrelay doctor") {
		t.Errorf("the session ends with %v", err)
	}

	const create = "--create --topic walrelay.checkpoints --partitions 1 --config cleanup.policy=compact)"
	hint := new(Config).unreadableTopicHint(errUndecodable, 1)
	if !strings.Contains(hint, create+", and start") || !strings.Contains(hint, "a key can end on an older event") {
		t.Errorf("without KAFKA_TOPIC_CREATE, the advice is: %s", hint)
	}

	p := start(t, startFake(t), func(c *Config) {
		c.TopicCreate = false
		c.UnknownTopicWait = 0
	})
	if err := p.awaitTopic(t.Context(), CheckpointTopic); err == nil || !strings.Contains(p.log.String(), create) {
		t.Errorf("got error %v, and no complete command in the log", err)
	}
}

// A search finds a record that exceeds a fetch, and ignores those written after it began.
func TestCheckpointSearchBounds(t *testing.T) {
	k := anyKafka(t)
	key := name(t, "key")
	startExactlyOnce(t, k, nil).resume(t, key) // creates the topic
	large := make([]byte, checkpointFetchBytes+100_000)
	_, _ = rand.NewChaCha8([32]byte{}).Read(large)
	log, err := locateCheckpoints(t.Context(), k.client)
	if err != nil {
		t.Fatal(err)
	}

	var records []*kgo.Record
	for _, value := range [][]byte{large, []byte("own"), []byte("successor")} {
		r := &kgo.Record{Topic: CheckpointTopic, Key: []byte(key), Value: value}
		if err := k.client.ProduceSync(t.Context(), r).FirstErr(); err != nil {
			t.Fatal(err)
		}
		records = append(records, r)
	}

	for _, last := range records {
		log.end = last.Offset + 1
		got, err := log.scan(t.Context(), key, records[0].Offset, log.end)
		if err != nil || !bytes.Equal(got, last.Value) {
			t.Errorf("up to offset %d: got %.20q and error %v, want %.20q", last.Offset, got, err, last.Value)
		}
	}
}

// A search rejects an aborted record even if its marker is in the range that was already scanned.
func TestCheckpointSearchFollowsMarker(t *testing.T) {
	t.Parallel()
	k := startFake(t)
	key := name(t, "key")
	startExactlyOnce(t, k, nil).resume(t, key)                                                                          // creates the topic
	aborted := &kgo.Record{Topic: CheckpointTopic, Key: []byte(key), Value: make([]byte, checkpointFetchBytes+100_000)} // fills a fetch
	client, err := kgo.NewClient(kgo.SeedBrokers(k.brokers...), kgo.TransactionalID(key), kgo.ProducerBatchCompression(kgo.NoCompression()))
	if err != nil {
		t.Fatal(err)
	}
	defer client.Close()

	err = errors.Join(client.BeginTransaction(), client.ProduceSync(t.Context(), aborted).FirstErr(), client.EndTransaction(t.Context(), kgo.TryAbort))
	if err != nil {
		t.Fatal(err)
	}

	log, err := locateCheckpoints(t.Context(), k.client)
	if err != nil {
		t.Fatal(err)
	}
	marker := aborted.Offset + 1
	log.end = marker + 1
	if got, err := log.scan(t.Context(), key, aborted.Offset, marker); err != nil || got != nil {
		t.Errorf("got %d bytes and error %v, want no checkpoint", len(got), err)
	}
}

// writeCheckpoints writes the steps of a script to the checkpoint topic, and returns the offset of the last record. A step
// is "commit", "abort", or a value for a transaction. A value that starts with "!" is written without a transaction.
func (k *kafka) writeCheckpoints(t *testing.T, key, script string) (offset int64) {
	t.Helper()
	client, err := kgo.NewClient(kgo.SeedBrokers(k.brokers...), kgo.TransactionalID(key), kgo.ConcurrentTransactionsBackoff(concurrentBackoff))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(client.Close)

	open := false
	for step := range strings.FieldsSeq(script) {
		record := &kgo.Record{Topic: CheckpointTopic, Key: []byte(key), Value: []byte(step)}
		switch {
		case step == "commit", step == "abort":
			open = false
			err = client.EndTransaction(t.Context(), step == "commit")
		case step[0] == '!':
			err = k.client.ProduceSync(t.Context(), record).FirstErr()
		case open:
			err = client.ProduceSync(t.Context(), record).FirstErr()
		default:
			open = true
			err = errors.Join(client.BeginTransaction(), client.ProduceSync(t.Context(), record).FirstErr())
		}
		if err != nil {
			t.Fatalf("step %s: %v", step, err)
		}
		offset = max(offset, record.Offset)
	}
	return offset
}

// Only a commit marker makes a transactional record count.
func TestOnlyCommittedCheckpointCounts(t *testing.T) {
	t.Parallel()
	k := startFake(t)
	r := startExactlyOnce(t, k, nil)
	r.resume(t, "shard") // creates the topic

	for script, want := range map[string]string{
		"a commit b commit":                        "b",
		"a commit b abort":                         "a",
		"a commit b c abort":                       "a",
		"a commit b c commit":                      "c",
		"a commit b":                               "a",
		"a commit b c d e f g":                     "a",
		"a commit b abort c abort d abort e abort": "a",
		"a":           "",
		"a commit !b": "!b",
		"!a b":        "!a",
		"!a b commit": "b",
		"a !b commit": "!b",
	} {
		k.writeCheckpoints(t, script, script)
		got, err := r.readCheckpoint(t.Context(), k.client, script)
		if err != nil || string(got) != want {
			t.Errorf("after %q, the relay reads %q with error %v, want %q", script, got, err, want)
		}

		before := k.end(t, CheckpointTopic)
		got, err = peekCheckpoint(t.Context(), k.client, script)
		if err != nil || string(got) != want {
			t.Errorf("after %q, doctor reads %q with error %v, want %q", script, got, err, want)
		}
		if k.end(t, CheckpointTopic) != before {
			t.Error("doctor has written to the topic")
		}
	}
}

// A record that arrived after its abort joins the next transaction, so a successor's marker does not vouch for it.
func TestCheckpointSearchIgnoresLaterMarker(t *testing.T) {
	t.Parallel()
	k := startFake(t)
	startExactlyOnce(t, k, nil).resume(t, "shard") // creates the topic
	successor := k.writeCheckpoints(t, "key", "a commit hanging successor commit")
	log, err := locateCheckpoints(t.Context(), k.client)
	if err != nil {
		t.Fatal(err)
	}

	log.end = successor
	if got, err := log.last(t.Context(), "key"); err != nil || string(got) != "a" {
		t.Errorf("got %q and error %v, want a", got, err)
	}
}

// Compaction keeps the marker of the last committed checkpoint, and a single barrier.
func TestCheckpointSurvivesCompaction(t *testing.T) {
	t.Parallel()
	k := startFake(t)
	r := startExactlyOnce(t, k, nil)
	r.resume(t, "shard") // creates the topic
	k.writeCheckpoints(t, "key", "a commit b commit c abort")
	for range 3 {
		r.resume(t, "shard")
	}

	before := k.fake.PartitionInfo(CheckpointTopic, checkpointPartition).NumBytes
	k.fake.Compact()
	if after := k.fake.PartitionInfo(CheckpointTopic, checkpointPartition).NumBytes; after >= before {
		t.Fatalf("compaction has left %d of %d bytes", after, before)
	}
	if got, err := r.readCheckpoint(t.Context(), k.client, "key"); err != nil || string(got) != "b" {
		t.Errorf("got %q and error %v, want b", got, err)
	}
}

// A barrier that Kafka refuses names the fix, and is no fault of an event.
func TestBarrierRefused(t *testing.T) {
	t.Parallel()
	k := startFake(t)
	r := startExactlyOnce(t, k, nil)
	k.fake.Fault(kfake.Fault{Keys: []kmsg.Key{kmsg.Produce}, Err: kerr.NotLeaderForPartition, Count: 2})
	r.resume(t, "shard")

	k.fake.Fault(kfake.Fault{Keys: []kmsg.Key{kmsg.Produce}, Err: kerr.TopicAuthorizationFailed, Count: 1})
	_, err := r.Resume(t.Context(), "shard")
	if err == nil || Classify(err) != Session || !strings.Contains(err.Error(), "has Write on") {
		t.Errorf("got %v", err)
	}
	if _, last := r.Refusals(); last.Reason != kerr.TopicAuthorizationFailed.Message {
		t.Errorf("the last refusal is %+v", last)
	}
}
