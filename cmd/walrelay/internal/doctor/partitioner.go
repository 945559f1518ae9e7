package doctor

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"walrelay/internal/commalist"
	"walrelay/postgres/state"
	"walrelay/sink/keysample"
)

// Before a cutover, this many records are read if that takes no longer than rehearsalTimeout.
const (
	rehearsedRecords = 10_000
	rehearsalTimeout = 3 * time.Second
)

// checkPartitioner checks that the relay would keep existing keys on their partitions.
func (c *cluster) checkPartitioner(topics []topic, sample *recordSample) {
	const check = "partitioner"
	var readable, denied []string
	for _, t := range topics {
		switch {
		case t.partitions < 2 || t.name == c.cfg.Relay.DeadLetterTopic:
		case slices.Contains(sample.denied, t.name):
			denied = append(denied, t.name)
		default:
			readable = append(readable, t.name)
		}
	}

	if len(denied) > 0 {
		c.skip(check, "not checked without the Read ACL on "+commalist.Join(denied, maxListed))
	}
	if len(readable) == 0 {
		return
	}
	if c.cfg.Router.Partition != "" {
		c.skip(check, "not checked: rows choose their partition (ROUTER_PARTITION)")
		return
	}
	if sample.err != nil {
		c.skip(check, "not checked: cannot read existing records: "+sample.err.Error())
		return
	}

	configured := c.cfg.Kafka.Partitioner
	var matching, inconclusive []string
	for _, name := range readable {
		s := sample.keys[name]
		moved := s.Records - s.Matches[configured]
		candidates := s.Candidates()
		text := fmt.Sprintf("%s: KAFKA_PARTITIONER=%s would put %d of %d recent records on another partition, which breaks the order of their keys",
			name, configured, moved, s.Records)
		switch {
		case moved == 0 && len(candidates) == 1:
			matching = append(matching, name)
		case moved == 0:
			inconclusive = append(inconclusive, name)
		case len(candidates) == 1 && c.waitsForPartitioner && s.Conclusive():
			c.fail(check, text+"; the relay would wait", set("KAFKA_PARTITIONER=%s", candidates[0]), do("or, if keys may move, run walrelay accept"))
		case len(candidates) == 1:
			c.warn(check, text, set("KAFKA_PARTITIONER=%s", candidates[0]))
		default:
			c.warn(check, text, do("check the other producers' partitioner, and whether partitions were added; if keys must move, let consumers catch up first"))
		}
	}

	if len(matching) > 0 {
		c.ok(check, "%s matches the recent records of %s", configured, commalist.Join(matching, maxListed))
	}
	if len(inconclusive) > 0 {
		c.skip(check, "too few keys to identify the partitioner of "+commalist.Join(inconclusive, maxListed))
	}
}

// recordSample summarizes the latest records of the topics that rows are routed to.
type recordSample struct {
	keys map[string]*keysample.Sample // by topic
	tail

	retainsAll map[string]bool // the topic is missing, or was read and is known not to be compacted

	denied []string // topics without the Read ACL
	err    error
}

// sampleRecords reads the topics, except for the dead-letter topic.
func (c *cluster) sampleRecords(ctx context.Context, topics, missing []topic) *recordSample {
	s := &recordSample{tail: tail{read: time.Now()}, keys: make(map[string]*keysample.Sample), retainsAll: make(map[string]bool)}
	for _, t := range missing {
		s.retainsAll[t.name] = true
	}

	var readable []string
	var partitions int64
	for _, t := range topics {
		switch {
		case t.name == c.cfg.Relay.DeadLetterTopic:
		case t.allows(kmsg.ACLOperationRead):
			readable = append(readable, t.name)
			s.keys[t.name] = keysample.New(t.partitions)
			partitions += int64(t.partitions)
			s.retainsAll[t.name] = t.configs["cleanup.policy"] == "delete"
		default:
			s.denied = append(s.denied, t.name)
		}
	}

	if len(readable) == 0 {
		return s
	}

	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()

	s.tail, s.err = c.readTail(ctx, readable, keysample.Offsets, func(r *kgo.Record) { s.keys[r.Topic].Add(r) })
	offsets := rehearsedRecords / max(partitions, 1)
	if s.err != nil || c.history == state.Published || len(s.completeSince) == 0 || offsets <= keysample.Offsets {
		return s
	}

	limited, cancel := context.WithTimeout(ctx, rehearsalTimeout)
	defer cancel()
	if longer, err := c.readTail(limited, readable, offsets, func(*kgo.Record) {}); err == nil {
		s.tail = longer
	}
	return s
}
