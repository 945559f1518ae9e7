package simulation

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
)

type topicPartition struct {
	topic     string
	partition int32
}

// read returns all records that a read_committed consumer sees, in offset order per partition. It gives up if
// nothing arrives within the timeout.
func (w *world) read(timeout time.Duration) ([]*kgo.Record, error) {
	partitions := make(map[string]map[int32]kgo.Offset)
	left := make(map[topicPartition]int64) // high watermark of each partition that is not fully read
	for _, topic := range w.topics {
		for _, p := range w.kafka.PartitionInfos(topic) {
			if p.HighWatermark == 0 {
				continue
			}
			if partitions[topic] == nil {
				partitions[topic] = make(map[int32]kgo.Offset)
			}
			partitions[topic][p.Partition] = kgo.NewOffset().AtStart()
			left[topicPartition{topic: topic, partition: p.Partition}] = p.HighWatermark
		}
	}
	if len(left) == 0 {
		return nil, nil
	}

	client, err := kgo.NewClient(
		kgo.SeedBrokers(brokerAddress(0)), kgo.Dialer(w.kafkaNet.From("10.9.9.9")), kgo.DisableClientMetrics(),
		kgo.ConsumePartitions(partitions), kgo.FetchMaxWait(100*time.Millisecond),
		// On a slow network a large response never arrives in time. FetchMaxBytes would not do: where kfake
		// cuts a response at that limit, it omits the partition's aborted transactions.
		kgo.FetchMaxPartitionBytes(16<<10),
		kgo.FetchIsolationLevel(kgo.ReadCommitted()), kgo.KeepControlRecords(),
	)
	if err != nil {
		return nil, err
	}
	defer client.Close()

	var records []*kgo.Record
	for len(left) > 0 {
		ctx, cancel := context.WithTimeout(context.Background(), timeout)
		fetches := client.PollFetches(ctx)
		expired := ctx.Err() != nil
		cancel()
		if expired {
			return records, fmt.Errorf("%d records could be read, and these are not read to their end: %v", len(records), left)
		}
		if err := fetches.Err(); err != nil && !errors.Is(err, context.DeadlineExceeded) {
			return records, err
		}

		fetches.EachRecord(func(r *kgo.Record) {
			if !r.Attrs.IsControl() {
				records = append(records, r)
			}
			if at := (topicPartition{topic: r.Topic, partition: r.Partition}); r.Offset+1 >= left[at] {
				delete(left, at)
			}
		})
	}
	return records, nil
}

// topics returns all topics to which rows can be routed with the default settings.
func topics() []string {
	all := append([]string(nil), owned[:]...)
	for _, a := range aggregates {
		for _, e := range events {
			all = append(all, "app."+a+"."+e)
		}
	}
	return all
}
