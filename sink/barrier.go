package sink

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"walrelay/internal/timing"
)

// barrierKey is the key of the tombstones that writeBarrier appends. It has no hyphen, so it is no transactional id.
const barrierKey = "walrelay.barrier"

// barrierTimeout is how long a broker waits for its replicas. The next attempt may then find the real leader.
const barrierTimeout = resumeTimeout / 3

// writeBarrier appends a tombstone to the checkpoint partition, and returns the log that precedes it.
//
// A broker that is cut off from the controller can lose the leadership without learning of it. It keeps
// answering reads, but lacks the latest checkpoints and markers. It cannot acknowledge a write with
// acks=all, because the other replicas no longer follow it.
func (p *Producer) writeBarrier(ctx context.Context, client *kgo.Client) (checkpointLog, error) {
	began := time.Now()
	for failures := 1; ; failures++ {
		log, err := locateCheckpoints(ctx, client)
		if err != nil {
			return log, err
		}

		log.end, err = log.appendTombstone(ctx)
		if err == nil {
			return log, nil
		}

		retry := kerr.IsRetriable(err) && time.Since(began) < resumeTimeout
		if retry && timing.Sleep(ctx, backoff(failures)) == nil {
			continue
		}

		err = p.checkQuota(err)
		p.failures.recordError(CheckpointTopic, err)
		if errors.Is(err, ErrOverQuota) {
			return log, err
		}
		return log, fmt.Errorf("write a tombstone to confirm its leader: %v: %s", err, p.barrierHint(err)) // not %w, because no event is at fault
	}
}

func (p *Producer) barrierHint(err error) string {
	kafka, answered := errors.AsType[*kerr.Error](err)
	switch {
	case !answered || kafka == kerr.RequestTimedOut:
		return "check that the topic's replicas are running, and that each broker reaches the controller"
	case kafka == kerr.TopicAuthorizationFailed:
		return "check that the relay's user has Write on the topic"
	case kafka == kerr.NotEnoughReplicas:
		return p.noteNotEnoughReplicas(CheckpointTopic)
	case kafka.Retriable:
		return retriableHint(kafka.Message)
	}
	return "check the topic's settings and the broker's log"
}

// appendTombstone returns the tombstone's offset. It builds the request itself, because a transactional
// client produces only within transactions.
func (l checkpointLog) appendTombstone(ctx context.Context) (int64, error) {
	ctx, done := context.WithTimeout(ctx, resumeTimeout)
	defer done()

	partition := kmsg.NewProduceRequestTopicPartition()
	partition.Partition = checkpointPartition
	partition.Records = tombstoneBatch(barrierKey, time.Now())

	topic := kmsg.NewProduceRequestTopic()
	topic.Topic = CheckpointTopic
	topic.TopicID = l.topicID // required only from Kafka 4.1, where every topic has one
	topic.Partitions = append(topic.Partitions, partition)

	req := kmsg.NewPtrProduceRequest()
	req.Acks = -1
	req.TimeoutMillis = int32(barrierTimeout.Milliseconds())
	req.Topics = append(req.Topics, topic)

	resp, err := l.leader.RetriableRequest(ctx, req)
	if err != nil {
		return 0, err
	}

	topics := resp.(*kmsg.ProduceResponse).Topics
	if len(topics) != 1 || len(topics[0].Partitions) != 1 {
		return 0, kerr.UnknownTopicOrPartition
	}

	written := topics[0].Partitions[0]
	return written.BaseOffset, kerr.ErrorForCode(written.ErrorCode)
}

// tombstoneBatch encodes a record batch without a producer id (Kafka documentation, Message Format).
func tombstoneBatch(key string, at time.Time) []byte {
	const (
		lengthEnd = 12 // the batch's length counts the bytes from here
		crcStart  = 17
		crcEnd    = 21 // the checksum covers the bytes from here
	)

	record := kmsg.Record{Key: []byte(key)}
	record.Length = int32(len(record.AppendTo(nil)) - 1) // without the length itself, which is one byte while it is 0

	batch := kmsg.RecordBatch{
		PartitionLeaderEpoch: -1,
		Magic:                2,
		FirstTimestamp:       at.UnixMilli(),
		MaxTimestamp:         at.UnixMilli(),
		ProducerID:           -1,
		ProducerEpoch:        -1,
		FirstSequence:        -1,
		NumRecords:           1,
		Records:              record.AppendTo(nil),
	}
	batch.Length = int32(len(batch.AppendTo(nil)) - lengthEnd)

	encoded := batch.AppendTo(nil)
	binary.BigEndian.PutUint32(encoded[crcStart:], crc32.Checksum(encoded[crcEnd:], crc32.MakeTable(crc32.Castagnoli)))
	return encoded
}
