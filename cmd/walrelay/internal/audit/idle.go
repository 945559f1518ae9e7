package audit

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"walrelay/sink/kafkafetch"
)

// idleTimeout is how long the audit waits for more records, or for an open transaction to end.
const idleTimeout = 30 * time.Second

// emptyFetchPatience is short, because an empty response is normal for a compacted partition, and idleTimeout has passed.
const emptyFetchPatience = time.Second

// explainIdle accounts for partitions that delivered nothing before their end offset. kgo retries failed
// fetches silently, so only an answer of the leader tells an outage from offsets that have no visible record.
func (c *consumer) explainIdle(ctx context.Context, unread map[topicPartition]*partition) error {
	limited, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()

	metadata, err := c.admin.Metadata(limited, c.names...)
	if err != nil {
		return fmt.Errorf("no records for %v: find the partition leaders: %w: check the brokers and retry", idleTimeout, err)
	}

	for at, part := range unread {
		if err := c.confirmRemainder(ctx, metadata.Topics[at.topic], part); err != nil {
			return fmt.Errorf("read topic %s, partition %d: no records for %v at offset %d of %d: %w: check the brokers and retry",
				at.topic, at.number, idleTimeout, part.next, part.end, err)
		}
	}

	return nil
}

// confirmRemainder fails unless compaction has removed the unread records, or an open transaction hides them.
func (c *consumer) confirmRemainder(ctx context.Context, topic kadm.TopicDetail, part *partition) error {
	for offset := part.next; offset < part.end; {
		f, next, err := c.fetchOnce(ctx, topic, part.number, offset)
		switch {
		case err != nil:
			return err
		case len(f.Records) > 0 && f.Records[0].Offset < part.end:
			return errors.New("the partition has more records")
		case next > offset: // past empty or aborted batches
			offset = next
		case f.HighWatermark < part.end:
			return fmt.Errorf("the partition now ends at offset %d", f.HighWatermark)
		case f.LastStableOffset < part.end:
			part.blocked = true
			return nil
		case c.pass.topics[part.topic].policy.compacts:
			offset = part.end
		default:
			return errors.New("the leader returns none")
		}
	}

	part.gaps = true
	return nil
}

// fetchOnce gets one response from the partition's leader, and also returns the offset that follows the response.
func (c *consumer) fetchOnce(ctx context.Context, topic kadm.TopicDetail, number int32, offset int64) (f kgo.FetchPartition, next int64, err error) {
	detail, found := topic.Partitions[number]
	if !found || detail.Leader < 0 {
		return f, 0, errors.New("the partition has no leader")
	}

	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()

	request := kafkafetch.Request{
		Topic:         topic.Topic,
		TopicID:       topic.ID,
		Partition:     number,
		Offset:        offset,
		MaxBytes:      maxFetchBytes,
		ReadCommitted: true,
		Patience:      emptyFetchPatience,
	}
	response, err := request.Send(ctx, c.client.Broker(int(detail.Leader)))
	if err != nil {
		return f, 0, err
	}

	options := kgo.ProcessFetchPartitionOpts{Offset: offset, IsolationLevel: kgo.ReadCommitted(), Topic: topic.Topic, Partition: number}
	f, next = kgo.ProcessFetchPartition(options, response, kgo.DefaultDecompressor(), nil)
	return f, next, f.Err
}
