package doctor

import (
	"context"
	"errors"
	"fmt"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"walrelay/sink"
)

// sampledOffsets is how many of the latest offsets of each partition are read.
const sampledOffsets = 50

// keySample counts how many keyed records of a topic are where each partitioner would put them.
type keySample struct {
	partitions int
	records    int
	matches    map[sink.Partitioner]int
}

func (s *keySample) add(r *kgo.Record) {
	if len(r.Key) == 0 || r.Attrs.IsControl() { // librdkafka spreads empty keys randomly
		return
	}
	s.records++
	for _, p := range sink.Partitioners() {
		if partition, _ := p.Partition(r.Key, s.partitions); partition == r.Partition {
			s.matches[p]++
		}
	}
}

// candidates returns the partitioners that match every record.
func (s *keySample) candidates() (all []sink.Partitioner) {
	for _, p := range sink.Partitioners() {
		if s.matches[p] == s.records {
			all = append(all, p)
		}
	}
	return all
}

// partitioner checks that the relay would keep existing keys on their partitions.
func (c *cluster) partitioner(ctx context.Context, topics []topic) {
	const check = "partitioner"
	var readable, denied []string
	for _, t := range topics {
		switch {
		case t.partitions < 2 || t.name == c.cfg.Relay.DeadLetterTopic:
		case t.allows(kmsg.ACLOperationRead):
			readable = append(readable, t.name)
		default:
			denied = append(denied, t.name)
		}
	}
	if len(denied) > 0 {
		c.skip(check, "not checked without the Read ACL on "+shortList(denied))
	}
	if len(readable) == 0 {
		return
	}
	if c.cfg.Router.Partition != "" {
		c.skip(check, "not checked: rows choose their partition (ROUTER_PARTITION)")
		return
	}
	samples, err := c.sampleKeys(ctx, readable)
	if err != nil {
		c.skip(check, "not checked: cannot read existing records: "+err.Error())
		return
	}
	configured := c.cfg.Kafka.Partitioner
	var matching, inconclusive []string
	for _, name := range readable {
		s := samples[name]
		moved, candidates := s.records-s.matches[configured], s.candidates()
		text := fmt.Sprintf("%s: KAFKA_PARTITIONER=%s would put %d of %d recent records on another partition, which breaks the order of their keys",
			name, configured, moved, s.records)
		switch {
		case moved == 0 && len(candidates) == 1:
			matching = append(matching, name)
		case moved == 0:
			inconclusive = append(inconclusive, name)
		case len(candidates) == 1:
			c.warn(check, text, set("KAFKA_PARTITIONER=%s", candidates[0]))
		default:
			c.warn(check, text, do("check the other producers' partitioner, and whether partitions were added; if keys must move, let consumers catch up first"))
		}
	}
	if len(matching) > 0 {
		c.ok(check, "%s matches the recent records of %s", configured, shortList(matching))
	}
	if len(inconclusive) > 0 {
		c.skip(check, "too few keys to identify the partitioner of "+shortList(inconclusive))
	}
}

// sampleKeys reads the end of every partition, without a consumer group.
func (c *cluster) sampleKeys(ctx context.Context, topics []string) (map[string]*keySample, error) {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	admin := kadm.NewClient(c.client)
	starts, startErr := admin.ListStartOffsets(ctx, topics...)
	ends, endErr := admin.ListEndOffsets(ctx, topics...)
	if err := errors.Join(startErr, endErr, starts.Error(), ends.Error()); err != nil {
		return nil, err
	}
	samples := make(map[string]*keySample)
	from := make(map[string]map[int32]kgo.Offset)
	unread := 0
	for _, name := range topics {
		samples[name] = &keySample{partitions: len(ends[name]), matches: make(map[sink.Partitioner]int)}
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
		return samples, nil
	}
	// Control records are kept because a partition may end with a transaction marker.
	consumer, err := kgo.NewClient(append(c.client.Opts(), kgo.ConsumePartitions(from), kgo.KeepControlRecords(), kgo.FetchMaxBytes(4<<20))...)
	if err != nil {
		return nil, err
	}
	defer consumer.Close()
	for unread > 0 {
		fetches := consumer.PollFetches(ctx)
		if err := fetches.Err(); err != nil {
			return nil, err
		}
		fetches.EachRecord(func(r *kgo.Record) {
			end, pending := ends[r.Topic][r.Partition]
			if !pending {
				return
			}
			samples[r.Topic].add(r)
			if r.Offset >= end.Offset-1 {
				delete(ends[r.Topic], r.Partition)
				unread--
			}
		})
	}
	return samples, nil
}
