package sink

import (
	"context"
	"encoding/binary"
	"fmt"
	"strconv"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// checkpointTopic stores each relay's checkpoint, keyed by transactional id. Only partition 0 is
// used, so that adding partitions cannot hide a checkpoint.
const (
	checkpointTopic     = "walrelay.checkpoints"
	checkpointPartition = 0

	// Maximum checkpoint size in bytes. A checkpoint lists the rows that are published but not yet
	// marked or deleted; this size holds about 26,000 of them if their ids are random.
	checkpointLimit = 1 << 20

	// checkpointFetchBytes lets a fetch finish within resumeTimeout on a slow link. Kafka returns the
	// first batch even if it is larger.
	checkpointFetchBytes = 512 << 10
)

// checkpointConfig returns the configuration of a new checkpoint topic. Segments are small because
// the active segment is never compacted. If minimal is set, it returns only the cleanup policy, for
// services that forbid the other settings, such as MSK Serverless and Confluent Cloud.
func checkpointConfig(minimal bool) TopicConfig {
	if minimal {
		return TopicConfig{{"cleanup.policy", "compact"}}
	}

	return TopicConfig{
		{"cleanup.policy", "compact"},
		{"segment.bytes", strconv.Itoa(8 << 20)},
		{"min.cleanable.dirty.ratio", "0.1"},
		{"max.message.bytes", strconv.Itoa(checkpointLimit)},
	}
}

// checkpointPartitioner sends checkpoints to checkpointPartition and delegates other topics.
type checkpointPartitioner struct{ kgo.Partitioner }

func (p checkpointPartitioner) ForTopic(name string) kgo.TopicPartitioner {
	if name == checkpointTopic {
		return kgo.ManualPartitioner().ForTopic(name) // a checkpoint leaves Record.Partition at 0
	}
	return p.Partitioner.ForTopic(name)
}

// readCheckpoint returns the last committed value of key, or nil if there is none.
//
// It scans growing ranges, backwards from the end. It cannot use read_committed, because another relay's
// open transaction may hold the last stable offset before our checkpoint. Instead it interprets the
// transaction markers itself. Resume has ended all our transactions, so a record without a marker
// is committed: compaction never leaves an aborted record without its marker.
func readCheckpoint(ctx context.Context, client *kgo.Client, key string) ([]byte, error) {
	admin := kadm.NewClient(client)
	limited, done := context.WithTimeout(ctx, resumeTimeout)
	defer done()

	start, end, err := checkpointOffsets(limited, admin)
	if err != nil {
		return nil, err
	}

	leader, id, err := checkpointLeader(limited, admin)
	if err != nil {
		return nil, err
	}

	for back, scanned := int64(4), end; ; back *= 8 {
		from := max(start, end-back)
		value, err := scanCheckpoints(ctx, client.Broker(int(leader)), id, key, from, scanned, end)
		if err != nil {
			return value, err
		}
		if value != nil || from == start {
			return value, nil
		}
		scanned = from
	}
}

func checkpointOffsets(ctx context.Context, admin *kadm.Client) (start, end int64, err error) {
	starts, err := admin.ListStartOffsets(ctx, checkpointTopic)
	if err != nil {
		return 0, 0, err
	}

	ends, err := admin.ListEndOffsets(ctx, checkpointTopic)
	if err != nil {
		return 0, 0, err
	}

	first, _ := starts.Lookup(checkpointTopic, checkpointPartition)
	last, ok := ends.Lookup(checkpointTopic, checkpointPartition)
	switch {
	case !ok:
		return 0, 0, kerr.UnknownTopicOrPartition
	case first.Err != nil:
		return 0, 0, first.Err
	}

	return first.Offset, last.Offset, last.Err
}

func checkpointLeader(ctx context.Context, admin *kadm.Client) (leader int32, id [16]byte, err error) {
	topics, err := admin.ListTopics(ctx, checkpointTopic)
	if err != nil {
		return 0, id, err
	}

	t := topics[checkpointTopic]
	if t.Err != nil {
		return 0, id, t.Err
	}
	return t.Partitions[checkpointPartition].Leader, t.ID, t.Partitions[checkpointPartition].Err
}

// scanCheckpoints returns the last committed value of key in the offsets [from, end). The
// offsets from scanned on have none, so it fetches them only to find a transaction marker.
func scanCheckpoints(ctx context.Context, leader *kgo.Broker, id [16]byte, key string, from, scanned, end int64) (value []byte, err error) {
	var open struct { // the key's last record, until its transaction marker is read
		value    []byte
		producer int64
	}

	opts := kgo.ProcessFetchPartitionOpts{KeepControlRecords: true, Offset: from, Topic: checkpointTopic, Partition: checkpointPartition}
	for opts.Offset < scanned || open.value != nil && opts.Offset < end {
		partition, err := fetchCheckpoints(ctx, leader, id, opts.Offset)
		if err != nil {
			return nil, err
		}

		before := opts.Offset
		records, next := kgo.ProcessFetchPartition(opts, partition, kgo.DefaultDecompressor(), nil)
		if records.Err != nil {
			return nil, records.Err
		}

		for _, r := range records.Records {
			switch {
			case !r.Attrs.IsControl():
				if string(r.Key) == key && r.Offset < end { // a later one is a successor's, and may yet be aborted
					if open.value != nil {
						value = open.value
					}
					open.value = r.Value
					open.producer = r.ProducerID
				}
			case open.value != nil && r.ProducerID == open.producer:
				if isCommitMarker(r) {
					value = open.value
				}
				open.value = nil
			}
		}

		opts.Offset = next
		if next == before {
			return nil, fmt.Errorf("the fetch returned no records at offset %d of %d", next, end)
		}
	}

	if open.value != nil {
		value = open.value
	}

	return value, nil
}

// isCommitMarker decodes a control record's key: an int16 version and an int16 type, 1 for commit.
func isCommitMarker(marker *kgo.Record) bool {
	return len(marker.Key) >= 4 && binary.BigEndian.Uint16(marker.Key[2:]) == 1
}

func fetchCheckpoints(ctx context.Context, leader *kgo.Broker, id [16]byte, offset int64) (*kmsg.FetchResponseTopicPartition, error) {
	ctx, done := context.WithTimeout(ctx, resumeTimeout)
	defer done()

	partition := kmsg.NewFetchRequestTopicPartition()
	partition.Partition = checkpointPartition
	partition.FetchOffset = offset
	partition.PartitionMaxBytes = checkpointFetchBytes

	topic := kmsg.NewFetchRequestTopic()
	topic.Topic = checkpointTopic
	topic.TopicID = id
	topic.Partitions = append(topic.Partitions, partition)

	req := kmsg.NewPtrFetchRequest()
	req.MinBytes = 1
	req.MaxBytes = checkpointFetchBytes
	req.SessionEpoch = -1
	req.Topics = append(req.Topics, topic)

	resp, err := leader.RetriableRequest(ctx, req)
	if err != nil {
		return nil, err
	}

	r := resp.(*kmsg.FetchResponse)
	if err := kerr.ErrorForCode(r.ErrorCode); err != nil {
		return nil, err
	}
	if len(r.Topics) != 1 || len(r.Topics[0].Partitions) != 1 {
		return nil, kerr.UnknownTopicOrPartition
	}

	p := &r.Topics[0].Partitions[0]
	return p, kerr.ErrorForCode(p.ErrorCode)
}
