package doctor

import (
	"context"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"walrelay/sink/keysample"
)

// recordSample summarizes the latest records of the topics that rows are routed to.
type recordSample struct {
	keys    map[string]*keysample.Sample // by topic
	records []sampledRecord
	denied  []string // topics without the Read ACL
	err     error
}

// sampleRecords reads the topics, except for the dead-letter topic.
func (c *cluster) sampleRecords(ctx context.Context, topics []topic) *recordSample {
	s := &recordSample{keys: make(map[string]*keysample.Sample)}
	var readable []string
	for _, t := range topics {
		switch {
		case t.name == c.cfg.Relay.DeadLetterTopic:
		case t.allows(kmsg.ACLOperationRead):
			readable = append(readable, t.name)
			s.keys[t.name] = keysample.New(t.partitions)
		default:
			s.denied = append(s.denied, t.name)
		}
	}

	if len(readable) == 0 {
		return s
	}

	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()

	s.err = keysample.ReadLatest(ctx, c.client, readable, func(r *kgo.Record) {
		s.keys[r.Topic].Add(r)
		s.records = append(s.records, c.describeRecord(r))
	})

	return s
}
