package doctor

import (
	"context"
	"errors"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"walrelay/sink/seeds"
)

// sampledOffsets is how many of the latest offsets of each partition are read.
const sampledOffsets = 50

// recordSample summarizes the latest records of the topics that rows are routed to.
type recordSample struct {
	keys    map[string]*keySample // by topic
	records []sampledRecord
	denied  []string // topics without the Read ACL
	err     error
}

// sampleRecords reads the topics, except for the dead-letter topic.
func (c *cluster) sampleRecords(ctx context.Context, topics []topic) *recordSample {
	s := &recordSample{keys: make(map[string]*keySample)}
	var readable []string
	for _, t := range topics {
		switch {
		case t.name == c.cfg.Relay.DeadLetterTopic:
		case t.allows(kmsg.ACLOperationRead):
			readable = append(readable, t.name)
			s.keys[t.name] = newKeySample(t.partitions)
		default:
			s.denied = append(s.denied, t.name)
		}
	}

	if len(readable) == 0 {
		return s
	}

	s.err = c.readLatest(ctx, readable, func(r *kgo.Record) {
		s.keys[r.Topic].add(r)
		s.records = append(s.records, c.describeRecord(r))
	})

	return s
}

// readLatest reads the end of every partition, without a consumer group.
func (c *cluster) readLatest(ctx context.Context, topics []string, visit func(*kgo.Record)) error {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()

	admin := kadm.NewClient(c.client)
	starts, startErr := admin.ListStartOffsets(ctx, topics...)
	ends, endErr := admin.ListEndOffsets(ctx, topics...)
	if err := errors.Join(startErr, endErr, starts.Error(), ends.Error()); err != nil {
		return err
	}

	from := make(map[string]map[int32]kgo.Offset)
	unread := 0
	for _, name := range topics {
		for partition, end := range ends[name] {
			start := max(starts[name][partition].Offset, end.Offset-sampledOffsets)
			if start >= end.Offset {
				continue
			}
			if from[name] == nil {
				from[name] = make(map[int32]kgo.Offset)
			}

			from[name][partition] = kgo.NewOffset().At(start)
			unread++
		}
	}

	if unread == 0 {
		return nil
	}

	// Control records are kept because a partition may end with a transaction marker.
	consumer, err := seeds.NewClient(c.client.Opts(), kgo.ConsumePartitions(from), kgo.KeepControlRecords(), kgo.FetchMaxBytes(4<<20))
	if err != nil {
		return err
	}
	defer consumer.Close()

	for unread > 0 {
		fetches := consumer.PollFetches(ctx)
		if err := fetches.Err(); err != nil {
			return err
		}

		fetches.EachRecord(func(r *kgo.Record) {
			end, pending := ends[r.Topic][r.Partition]
			if !pending {
				return
			}
			if !r.Attrs.IsControl() {
				visit(r)
			}
			if r.Offset >= end.Offset-1 {
				delete(ends[r.Topic], r.Partition)
				unread--
			}
		})
	}

	return nil
}
