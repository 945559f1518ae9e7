// Package keysample infers the partitioner of a topic's producers from its latest records, and finds missing topics.
// Users may not rely on this package.
package keysample

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math"
	"slices"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"walrelay/sink"
	"walrelay/sink/kafkameta"
	"walrelay/sink/seeds"
)

const (
	// Offsets is how many of the latest offsets of each partition make a Sample.
	Offsets = 50

	// A partitioner fits randomly placed keys once in partitions^keys topics. Such a fit proves nothing below these odds.
	minOdds = 200
)

// Sample counts how many keyed records of a topic are where each partitioner would put them.
type Sample struct {
	partitions int
	keys       map[string]bool // distinct ones, until they are conclusive
	Records    int
	Matches    map[sink.Partitioner]int
}

// New returns an empty sample of a topic.
func New(partitions int) *Sample {
	return &Sample{partitions: partitions, keys: make(map[string]bool), Matches: make(map[sink.Partitioner]int)}
}

// Add counts a record.
func (s *Sample) Add(r *kgo.Record) {
	if len(r.Key) == 0 { // librdkafka spreads empty keys randomly
		return
	}

	if !s.Conclusive() {
		s.keys[string(r.Key)] = true
	}

	s.Records++
	for _, p := range sink.Partitioners() {
		if partition, _ := p.Partition(r.Key, s.partitions); partition == r.Partition {
			s.Matches[p]++
		}
	}
}

// Candidates returns the partitioners that match every record.
func (s *Sample) Candidates() []sink.Partitioner {
	return slices.DeleteFunc(sink.Partitioners(), func(p sink.Partitioner) bool { return s.Matches[p] != s.Records })
}

// Conclusive reports whether the sample has so many keys that a partitioner is unlikely to fit them by chance.
func (s *Sample) Conclusive() bool {
	return math.Pow(float64(s.partitions), float64(len(s.keys))) >= minOdds
}

// ErrUnread means that Kafka has answered, but that the records could not be read in time.
var ErrUnread = errors.New("read the latest records")

func newClient(cfg sink.Config, extra []kgo.Opt) (*kgo.Client, error) {
	opts, err := cfg.Connect(slog.New(slog.DiscardHandler))
	if err != nil {
		return nil, err
	}

	opts = append(opts, kgo.SeedBrokers(cfg.Brokers...), kgo.ClientID(cfg.ClientID), kgo.DisableClientMetrics(), kgo.RequestRetries(len(cfg.Brokers)))
	return seeds.NewClient(append(opts, extra...))
}

// Missing returns, in order, those of the topics that do not exist. A topic that the ACLs hide may exist.
func Missing(ctx context.Context, cfg sink.Config, extra []kgo.Opt, topics []string) (missing []string, err error) {
	client, err := newClient(cfg, extra)
	if err != nil {
		return nil, err
	}
	defer client.Close()

	resp, err := kafkameta.Request(topics...).RequestWith(ctx, client)
	if err != nil {
		return nil, err
	}

	for _, t := range resp.Topics {
		if t.ErrorCode == kerr.UnknownTopicOrPartition.Code && t.Topic != nil {
			missing = append(missing, *t.Topic)
		}
	}
	slices.Sort(missing)
	return missing, nil
}

// FindOther returns the first of the topics whose conclusive sample fits exactly one partitioner, if that is not the configured one.
// It skips topics that are missing or that the ACLs hide.
func FindOther(ctx context.Context, cfg sink.Config, extra []kgo.Opt, topics []string) (topic string, fitting sink.Partitioner, err error) {
	client, err := newClient(cfg, extra)
	if err != nil {
		return "", "", err
	}
	defer client.Close()

	req := kafkameta.Request(topics...)
	req.IncludeTopicAuthorizedOperations = true
	resp, err := req.RequestWith(ctx, client)
	if err != nil {
		return "", "", err
	}

	var readable []string
	samples := make(map[string]*Sample)
	for _, t := range resp.Topics {
		mayRead := t.AuthorizedOperations == math.MinInt32 || t.AuthorizedOperations&(1<<kmsg.ACLOperationRead) != 0 // the first means unknown
		if t.ErrorCode == 0 && t.Topic != nil && len(t.Partitions) > 1 && mayRead {
			readable = append(readable, *t.Topic)
			samples[*t.Topic] = New(len(t.Partitions))
		}
	}
	if len(readable) == 0 {
		return "", "", nil
	}

	err = ReadLatest(ctx, client, readable, Offsets, func(r *kgo.Record) { samples[r.Topic].Add(r) })
	if err != nil {
		return "", "", fmt.Errorf("%w: %w", ErrUnread, err)
	}

	slices.Sort(readable)
	for _, name := range readable {
		s := samples[name]
		if all := s.Candidates(); s.Conclusive() && len(all) == 1 && all[0] != cmp.Or(cfg.Partitioner, sink.Murmur2) {
			return name, all[0], nil
		}
	}
	return "", "", nil
}

// ReadLatest reads that many offsets at the end of every partition, without a consumer group.
func ReadLatest(ctx context.Context, client *kgo.Client, topics []string, offsets int64, visit func(*kgo.Record)) error {
	admin := kadm.NewClient(client)
	starts, startErr := admin.ListStartOffsets(ctx, topics...)
	ends, endErr := admin.ListEndOffsets(ctx, topics...)
	if err := errors.Join(startErr, endErr, starts.Error(), ends.Error()); err != nil {
		return err
	}

	from := make(map[string]map[int32]kgo.Offset)
	unread := 0
	for _, name := range topics {
		for partition, end := range ends[name] {
			start := max(starts[name][partition].Offset, end.Offset-offsets)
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
	consumer, err := seeds.NewClient(client.Opts(), kgo.ConsumePartitions(from), kgo.KeepControlRecords(), kgo.FetchMaxBytes(4<<20))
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
