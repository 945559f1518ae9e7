package audit

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"

	"walrelay/sink"
	"walrelay/sink/kafkameta"
	"walrelay/sink/seeds"
)

const (
	requestTimeout = 30 * time.Second
	dialTimeout    = 5 * time.Second

	// One fetch is buffered while the previous one is processed, and decoded records take many
	// times their compressed size. The fetch size adapts to keep them near decodedBytes.
	minFetchBytes  = 4 << 10
	maxFetchBytes  = 256 << 10
	decodedBytes   = 4 << 20
	recordOverhead = 200 // approximate bytes of a kgo.Record
	headerOverhead = 100 // approximate bytes of a typical header
)

// consumer reads the topics for one pass.
type consumer struct {
	pass   *pass
	client *kgo.Client
	admin  *kadm.Client
	names  []string // of the topics to read
	total  int64    // offsets to read
	read   atomic.Int64

	fetchBytes int64 // current limit
	decoded    int64 // estimated memory of the last fetch
}

// readKafka adds an entry for every committed record from the start of the time range onward.
func (p *pass) readKafka(ctx context.Context) error {
	if len(p.audit.report.Topics) == 0 {
		return nil
	}

	client, err := newClient(p.audit.o.Kafka, p.audit.o.Log)
	if err != nil {
		return err
	}
	defer client.Close()

	c := &consumer{pass: p, client: client, admin: kadm.NewClient(client), fetchBytes: minFetchBytes}
	if err := c.locate(ctx); err != nil {
		return c.explain(err)
	}
	if len(c.names) == 0 {
		return nil
	}
	if p.audit.only.isQuick() {
		return cmp.Or(explainDenial(c.seek(ctx)), p.records.finish())
	}

	stopProgress := p.audit.o.Line.Follow(c.total, c.read.Load)
	err = c.consume(ctx, p.partitions, func() bool { return false })
	stopProgress()
	if err != nil {
		return explainDenial(err) // the brokers have answered, so the connection settings are right
	}

	// Retention may have deleted records in the meantime.
	if _, _, err := c.readLogStarts(ctx); err != nil {
		return explainDenial(err)
	}

	return p.records.finish()
}

// pingKafka returns an error unless some broker answers.
func pingKafka(ctx context.Context, kafka sink.Config, log *slog.Logger) error {
	client, err := newClient(kafka, log)
	if err != nil {
		return err
	}
	defer client.Close()

	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()

	if err := seeds.Ping(ctx, client); err != nil {
		fix, _ := kafka.Explain(err)
		return fmt.Errorf("connect to Kafka: %w: %s", err, cmp.Or(fix, "check KAFKA_BROKERS and that the brokers are running"))
	}

	return nil
}

func newClient(kafka sink.Config, log *slog.Logger) (*kgo.Client, error) {
	opts, err := kafka.Connect(log)
	if err != nil {
		return nil, err
	}

	opts = append(opts, kgo.SeedBrokers(kafka.Brokers...), kgo.ClientID(kafka.ClientID), kgo.DisableClientMetrics(), kgo.DialTimeout(dialTimeout))
	client, err := seeds.NewClient(opts,
		kgo.RetryTimeout(requestTimeout),
		kgo.FetchIsolationLevel(kgo.ReadCommitted()),
		kgo.KeepControlRecords(), // the last offset of a partition may be a transaction marker
		kgo.FetchMaxBytes(minFetchBytes), kgo.FetchMaxPartitionBytes(minFetchBytes), kgo.MaxConcurrentFetches(1),
		kgo.FetchMaxWait(100*time.Millisecond), // an idle broker must not occupy the only fetch
	)
	if err != nil {
		return nil, fmt.Errorf("create the Kafka client: %w", err)
	}

	return client, nil
}

// explain appends the fix to a Kafka error, if one is known.
func (c *consumer) explain(err error) error {
	if fix, _ := c.pass.audit.o.Kafka.Explain(err); fix != "" {
		return fmt.Errorf("%w: %s", err, fix)
	}
	return explainDenial(err)
}

func explainDenial(err error) error {
	if errors.Is(err, kerr.TopicAuthorizationFailed) {
		return fmt.Errorf("%w: grant the Kafka user Read, Describe and DescribeConfigs on the topics", err)
	}
	return err
}

// locate finds the partitions, the offsets to read, and each topic's cleanup policy.
func (c *consumer) locate(ctx context.Context) error {
	a := c.pass.audit
	ctx, cancel := context.WithTimeout(ctx, a.locateTimeout)
	defer cancel()

	c.pass.topics = make([]topicLog, len(a.report.Topics))
	if err := c.selectTopics(ctx); err != nil || len(c.names) == 0 { // no names would request all topics
		return err
	}

	since := a.o.Since.UnixMilli() - clockSkew
	if !a.rangeIsCreatedAt() {
		since -= markDelay
	}

	isUnordered := func(t Topic) bool {
		return slices.ContainsFunc(t.routings, func(r *routing) bool { return r.timestamp != "" && r.timestamp != a.report.RangeColumn })
	}
	if slices.ContainsFunc(a.report.Topics, isUnordered) {
		since = 0
	}

	firsts, err := c.admin.ListOffsetsAfterMilli(ctx, max(since, 0), c.names...)
	if err != nil {
		return fmt.Errorf("list the offsets at the start of the range: %w", err)
	}

	listEnds := c.listEndOffsets
	if a.only.isQuick() { // it reports no event as missing
		listEnds = func(ctx context.Context) (kadm.ListedOffsets, error) { return c.admin.ListEndOffsets(ctx, c.names...) }
	}

	ends, err := listEnds(ctx)
	if err != nil {
		return fmt.Errorf("list end offsets: %w", err)
	}

	configs, _ := c.admin.DescribeTopicConfigs(ctx, c.names...) // a failure is reported per topic
	for i, topic := range a.report.Topics {
		name := topic.Topic
		if err := ends[name][-1].Err; len(ends[name]) == 0 || errors.Is(err, kerr.UnknownTopicOrPartition) {
			a.report.Topics[i].absent = true
			continue
		} else if err != nil {
			return fmt.Errorf("topic %s: %w", name, err)
		}

		t := &c.pass.topics[i]
		*t = topicLog{policy: unknownPolicy(), unordered: isUnordered(topic), partitioner: topic.routings[0].partitioner}

		if config, err := configs.On(name, nil); err == nil && config.Err == nil {
			t.policy = parsePolicy(config.Configs)
		} else {
			a.report.Topics[i].configUnreadable = true
		}

		for n := range int32(len(ends[name])) {
			first := firsts[name][n]
			end := ends[name][n]
			if err := errors.Join(first.Err, end.Err); err != nil {
				return fmt.Errorf("topic %s, partition %d: %w", name, n, err)
			}

			// The audit does not read the offsets before first, so it must assume that compaction may have
			// removed records there.
			part := &partition{index: int32(len(c.pass.partitions)), topic: int32(i), number: n, next: first.Offset, end: end.Offset, gaps: first.Offset > 0}
			t.partitions = append(t.partitions, part)
			c.pass.partitions = append(c.pass.partitions, part)
		}
	}

	starts, oldest, err := c.readLogStarts(ctx)
	if err != nil {
		return err
	}

	for _, part := range c.pass.partitions {
		name := c.topicOf(part).Topic
		if firsts[name][part.number].Timestamp < 0 {
			c.pass.doubtSearch(part, starts[name][part.number].Offset, oldest[name][part.number], since)
		}
		c.total += part.end - part.next
	}
	return nil
}

// selectTopics sets c.names. It omits the earlier topics that the Kafka user may not describe, which would fail every request.
func (c *consumer) selectTopics(ctx context.Context) error {
	var earlier []string
	for _, t := range c.pass.audit.report.Topics {
		if t.isOwn {
			c.names = append(c.names, t.Topic)
		} else {
			earlier = append(earlier, t.Topic)
		}
	}
	if len(earlier) == 0 {
		return nil
	}

	metadata, err := kafkameta.Request(earlier...).RequestWith(ctx, c.client)
	if err != nil {
		return fmt.Errorf("look up the earlier topics: %w", err)
	}

	for _, t := range metadata.Topics {
		if t.Topic != nil && t.ErrorCode == 0 {
			c.names = append(c.names, *t.Topic)
		}
	}
	return nil
}

func (c *consumer) topicOf(part *partition) *Topic { return &c.pass.audit.report.Topics[part.topic] }

// readLogStarts records where each partition currently begins. It returns the start offsets, and the first records.
func (c *consumer) readLogStarts(ctx context.Context) (starts, oldest kadm.ListedOffsets, err error) {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()

	starts, err = c.admin.ListStartOffsets(ctx, c.names...)
	if err != nil {
		return nil, nil, fmt.Errorf("list start offsets: %w", err)
	}

	oldest, err = c.admin.ListOffsetsAfterMilli(ctx, 0, c.names...)
	if err != nil {
		return nil, nil, fmt.Errorf("list the oldest records: %w", err)
	}

	for _, part := range c.pass.partitions {
		name := c.topicOf(part).Topic
		start := starts[name][part.number]
		first := oldest[name][part.number]
		if err := errors.Join(start.Err, first.Err); err != nil {
			return nil, nil, fmt.Errorf("topic %s, partition %d: %w", name, part.number, err)
		}

		part.trimmed = start.Offset > 0
		part.oldest = part.oldestTime(start.Offset, first)
	}

	return starts, oldest, nil
}
