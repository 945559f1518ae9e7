package sink

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"strconv"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"walrelay/sink/kafkafetch"
)

// CheckpointTopic stores the checkpoint of each exactly-once relay, keyed by transactional id. Only
// partition 0 is used, so that adding partitions cannot hide a checkpoint.
const (
	CheckpointTopic     = "walrelay.checkpoints"
	checkpointPartition = 0

	// Maximum checkpoint size in bytes. A checkpoint lists the rows that are published but not yet
	// marked or deleted; this size holds about 26,000 of them if their ids are random.
	checkpointLimit = 1 << 20

	// checkpointFetchBytes lets a fetch finish within resumeTimeout on a slow link. Kafka returns the
	// first batch even if it is larger.
	checkpointFetchBytes = 512 << 10

	// emptyFetchPatience is how long a broker must withhold records before the log counts as damaged.
	emptyFetchPatience = resumeTimeout / 2
)

var errUndecodable = errors.New("cannot decode the records")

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
	if name == CheckpointTopic {
		return kgo.ManualPartitioner().ForTopic(name) // a checkpoint leaves Record.Partition at 0
	}
	return p.Partitioner.ForTopic(name)
}

// checkpointLog is a range of the checkpoint partition, and the broker from which to read it.
type checkpointLog struct {
	leader     *kgo.Broker
	topicID    [16]byte
	start, end int64
}

// locateCheckpoints returns a log whose end the caller must set.
func locateCheckpoints(ctx context.Context, client *kgo.Client) (checkpointLog, error) {
	ctx, done := context.WithTimeout(ctx, resumeTimeout)
	defer done()

	admin := kadm.NewClient(client)
	start, err := checkpointOffset(admin.ListStartOffsets(ctx, CheckpointTopic))
	if err != nil {
		return checkpointLog{}, err
	}

	topics, err := admin.ListTopics(ctx, CheckpointTopic)
	if err != nil {
		return checkpointLog{}, err
	}

	t := topics[CheckpointTopic]
	if t.Err != nil {
		return checkpointLog{}, t.Err
	}

	partition := t.Partitions[checkpointPartition]
	return checkpointLog{leader: client.Broker(int(partition.Leader)), topicID: t.ID, start: start}, partition.Err
}

func checkpointOffset(offsets kadm.ListedOffsets, err error) (int64, error) {
	if err != nil {
		return 0, err
	}

	listed, ok := offsets.Lookup(CheckpointTopic, checkpointPartition)
	if !ok {
		return 0, kerr.UnknownTopicOrPartition
	}
	return listed.Offset, listed.Err
}

// peekCheckpoint is like checkpointLog.last, but needs no barrier. A former leader can make it return an older value.
func peekCheckpoint(ctx context.Context, client *kgo.Client, key string) ([]byte, error) {
	limited, done := context.WithTimeout(ctx, resumeTimeout)
	defer done()

	log, err := locateCheckpoints(limited, client)
	if err != nil {
		return nil, err
	}

	log.end, err = checkpointOffset(kadm.NewClient(client).ListEndOffsets(limited, CheckpointTopic))
	if err != nil {
		return nil, err
	}
	return log.last(ctx, key)
}

// last returns the last committed value of key, or nil if there is none.
//
// It scans growing ranges, backwards from the end. It cannot use read_committed, because another relay's
// open transaction may hold the last stable offset before our checkpoint. Instead it interprets the
// transaction markers itself.
func (l checkpointLog) last(ctx context.Context, key string) ([]byte, error) {
	for back, scanned := int64(4), l.end; ; back *= 8 {
		from := max(l.start, l.end-back)
		value, err := l.scan(ctx, key, from, scanned)
		if err != nil {
			return nil, err
		}
		if value != nil || from == l.start {
			return value, nil
		}
		scanned = from
	}
}

// scan returns the last committed value of key in the offsets [from, to). It fetches the offsets
// from there to the log's end only to find a transaction marker.
func (l checkpointLog) scan(ctx context.Context, key string, from, to int64) ([]byte, error) {
	found := committedValue{open: make(map[int64]*kgo.Record)}
	opts := kgo.ProcessFetchPartitionOpts{KeepControlRecords: true, Offset: from, Topic: CheckpointTopic, Partition: checkpointPartition}
	for opts.Offset < to || (len(found.open) > 0 && opts.Offset < l.end) {
		partition, err := l.fetch(ctx, opts.Offset)
		if err != nil {
			return nil, err
		}

		records, next := kgo.ProcessFetchPartition(opts, partition, kgo.DefaultDecompressor(), nil)
		if records.Err != nil {
			return nil, fmt.Errorf("%w from offset %d: %w", errUndecodable, opts.Offset, records.Err)
		}
		if next == opts.Offset && next < partition.HighWatermark { // a broker stops at a batch whose length exceeds the segment
			return nil, fmt.Errorf("%w from offset %d: the broker returns no complete batch", errUndecodable, next)
		}
		if next == opts.Offset {
			return nil, fmt.Errorf("the fetch returned no records at offset %d of %d", next, l.end)
		}
		opts.Offset = next

		for _, r := range records.Records {
			switch {
			case r.Offset >= l.end: // it belongs to a successor's transaction
			case r.Attrs.IsControl():
				found.addMarker(r)
			case r.Offset < to && string(r.Key) == key && r.Value != nil:
				found.addRecord(r)
			}
		}
	}

	if found.last == nil {
		return nil, nil
	}
	return found.last.Value, nil
}

// committedValue finds the last committed record among those of one key.
//
// A transactional record counts only if its producer's next marker is a commit. One without a marker is
// still open, or has arrived after its transaction was aborted. Compaction keeps a marker as long as its records.
type committedValue struct {
	last *kgo.Record
	open map[int64]*kgo.Record // by producer id: the last record that awaits its marker
}

func (c *committedValue) addRecord(r *kgo.Record) {
	if r.Attrs.IsTransactional() {
		c.open[r.ProducerID] = r
		return
	}
	c.last = r
}

func (c *committedValue) addMarker(marker *kgo.Record) {
	r := c.open[marker.ProducerID]
	delete(c.open, marker.ProducerID)
	if r == nil || !isCommitMarker(marker) {
		return
	}

	if c.last == nil || c.last.Offset < r.Offset {
		c.last = r
	}
}

// isCommitMarker decodes a control record's key: an int16 version and an int16 type, 1 for commit.
func isCommitMarker(marker *kgo.Record) bool {
	return len(marker.Key) >= 4 && binary.BigEndian.Uint16(marker.Key[2:]) == 1
}

func (l checkpointLog) fetch(ctx context.Context, offset int64) (*kmsg.FetchResponseTopicPartition, error) {
	ctx, done := context.WithTimeout(ctx, resumeTimeout)
	defer done()

	req := kafkafetch.Request{
		Topic:     CheckpointTopic,
		TopicID:   l.topicID,
		Partition: checkpointPartition,
		Offset:    offset,
		MaxBytes:  checkpointFetchBytes,
		Patience:  emptyFetchPatience,
	}
	return req.Send(ctx, l.leader)
}
