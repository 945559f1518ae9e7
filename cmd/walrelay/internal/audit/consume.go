package audit

import (
	"context"
	"errors"
	"fmt"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"

	"walrelay/outbox/identity"
)

type topicPartition struct {
	topic  string
	number int32
}

// consume reads the partitions up to the end offsets that they had after the table was read, or until done returns true.
func (c *consumer) consume(ctx context.Context, partitions []*partition, done func() bool) error {
	from := map[string]map[int32]kgo.Offset{}
	unread := map[topicPartition]*partition{}
	numbers := map[string][]int32{}
	for _, part := range partitions {
		if part.next >= part.end {
			continue
		}

		name := c.topicOf(part).Topic
		if from[name] == nil {
			from[name] = map[int32]kgo.Offset{}
		}

		from[name][part.number] = kgo.NewOffset().At(part.next)
		numbers[name] = append(numbers[name], part.number)
		unread[topicPartition{name, part.number}] = part
	}

	c.client.ResumeFetchPartitions(numbers)
	c.client.AddConsumePartitions(from)
	defer c.client.RemoveConsumePartitions(numbers)

	for len(unread) > 0 && !done() {
		pollCtx, cancel := context.WithTimeout(ctx, idleTimeout)
		fetches := c.client.PollFetches(pollCtx)
		idle := pollCtx.Err() != nil && fetches.Empty()
		cancel()

		if ctx.Err() != nil {
			return ctx.Err()
		}
		if idle {
			return c.explainIdle(ctx, unread)
		}

		var err error
		fetches.EachPartition(func(f kgo.FetchTopicPartition) {
			part := unread[topicPartition{f.Topic, f.Partition}]
			switch {
			case part == nil:
				return
			case errors.Is(f.Err, kerr.TopicAuthorizationFailed) && !c.topicOf(part).isOwn:
				c.topicOf(part).absent = true
				part.next = part.end
			case f.Err != nil:
				err = errors.Join(err, fmt.Errorf("read topic %s, partition %d: %w", f.Topic, f.Partition, f.Err))
			case err == nil:
				err = c.addRecords(part, f.Records)
			}

			if part.next >= part.end {
				c.client.PauseFetchPartitions(map[string][]int32{f.Topic: {f.Partition}})
				delete(unread, topicPartition{f.Topic, f.Partition})
			}
		})
		if err != nil {
			return err
		}
		c.resizeFetches()
	}

	return nil
}

// resizeFetches shrinks the fetch size at once but grows it gradually, because the next fetch is
// already in flight.
func (c *consumer) resizeFetches() {
	ideal := c.fetchBytes * decodedBytes / (c.decoded + 1)
	c.fetchBytes = max(minFetchBytes, min(ideal, c.fetchBytes*5/4, maxFetchBytes))
	c.decoded = 0
	c.client.UpdateFetchMaxBytes(int32(c.fetchBytes), int32(c.fetchBytes))
}

func (c *consumer) addRecords(part *partition, records []*kgo.Record) error {
	before := part.next
	for _, r := range records {
		c.decoded += int64(recordOverhead + len(r.Key) + len(r.Value) + headerOverhead*len(r.Headers))
		part.gaps = part.gaps || r.Offset > part.next
		part.next = min(r.Offset+1, part.end)

		if r.Offset >= part.end {
			break
		}
		if r.Attrs.IsControl() {
			continue
		}

		timestamp := r.Timestamp.UnixMilli()
		if part.firstRead == nil {
			part.firstRead = &firstRecord{r.Offset, timestamp}
		}
		if part.skipBefore > 0 && timestamp < part.skipBefore {
			part.gaps = true // as if Kafka had found the offset
			continue
		}
		part.skipBefore = 0

		if err := c.pass.addRecord(part, r); err != nil {
			return err
		}
	}

	c.read.Add(part.next - before)
	return nil
}

func (p *pass) addRecord(part *partition, r *kgo.Record) error {
	topic := &p.audit.report.Topics[part.topic]
	id, otherSource := topic.identify(r)
	entry := recordEntry{key: hashKey(r.Key), offset: r.Offset, timestamp: r.Timestamp.UnixMilli(), partition: part.index}
	fingerprint := p.audit.fingerprint(id.ID, entry.key, r.Value, p.audit.registry && len(r.Value) > 0 && r.Value[0] == 0)
	if !p.shard.contains(entry.key, fingerprint.hash) {
		return nil
	}
	if id.ID == nil {
		topic.withoutID++
	}

	foreign := id.ID == nil || otherSource
	entry.replayed = string(identity.Header(r, identity.ReplayedHeader)) == "true"
	var err error
	switch {
	case !p.audit.byValue:
	case id.ID == nil:
		err = p.values.addRecord(r.Topic, &entry, r.Value)
	case !foreign && !entry.replayed: // a replay also sends rows that the earlier publisher has marked
		err = p.values.addOwnRecord(fingerprint.hash, entry.key)
	}
	if err != nil {
		return err
	}
	if !p.audit.only.concerns(fingerprint.hash, entry.key) {
		return nil
	}

	p.audit.report.Records++
	if foreign {
		return p.addForeign(&entry)
	}

	entry.commit = commitLSN(r)
	entry.schemaID = schemaID(r.Value)
	entry.placement = p.topics[part.topic].placement(r.Key, part.number, entry.timestamp)
	entry.ambiguous = id.Source == nil && !identity.Global(id.ID)
	return p.records.add(fingerprint, entry)
}
