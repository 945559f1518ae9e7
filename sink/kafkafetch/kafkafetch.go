// Package kafkafetch sends the fetch requests that bypass franz-go's consumer. Users may not rely on this package.
package kafkafetch

import (
	"context"
	"errors"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"walrelay/internal/timing"
)

const (
	maxWait    = 200 * time.Millisecond // for which the broker waits for records
	retryDelay = 100 * time.Millisecond
)

// A Request reads one partition from its leader.
type Request struct {
	Topic         string
	TopicID       [16]byte // zero if the broker reports none
	Partition     int32
	Offset        int64
	MaxBytes      int32
	ReadCommitted bool

	// Patience is how long the request is repeated if it returns no records although the partition has later offsets.
	// A healthy broker answers so while a quota is exceeded, and while it knows the offset of its high watermark, but
	// not yet the position in the segment (LocalLog.read in Kafka).
	Patience time.Duration
}

// Send returns the leader's last response, or the error in it.
func (r Request) Send(ctx context.Context, leader *kgo.Broker) (*kmsg.FetchResponseTopicPartition, error) {
	for began := time.Now(); ; {
		partition, err := r.sendOnce(ctx, leader)
		withheld := errors.Is(err, errOmitted) || (err == nil && r.lacksRecords(partition))
		if !withheld || time.Since(began) >= r.Patience {
			return partition, err
		}

		if err := timing.Sleep(ctx, retryDelay); err != nil {
			return nil, err
		}
	}
}

func (r Request) lacksRecords(partition *kmsg.FetchResponseTopicPartition) bool {
	end := partition.HighWatermark
	if r.ReadCommitted {
		end = partition.LastStableOffset
	}
	return len(partition.RecordBatches) == 0 && r.Offset < end
}

var errOmitted = errors.New("the leader's response omits the partition, as it does if a fetch quota is exceeded")

func (r Request) sendOnce(ctx context.Context, leader *kgo.Broker) (*kmsg.FetchResponseTopicPartition, error) {
	answer, err := leader.RetriableRequest(ctx, r.encode())
	if err != nil {
		return nil, err
	}

	resp := answer.(*kmsg.FetchResponse)
	if err := kerr.ErrorForCode(resp.ErrorCode); err != nil {
		return nil, err
	}
	if len(resp.Topics) != 1 || len(resp.Topics[0].Partitions) != 1 {
		return nil, errOmitted
	}

	partition := &resp.Topics[0].Partitions[0]
	return partition, kerr.ErrorForCode(partition.ErrorCode)
}

func (r Request) encode() kmsg.Request {
	partition := kmsg.NewFetchRequestTopicPartition()
	partition.Partition = r.Partition
	partition.FetchOffset = r.Offset
	partition.PartitionMaxBytes = r.MaxBytes

	req := kmsg.NewPtrFetchRequest()
	req.MaxWaitMillis = int32(maxWait.Milliseconds())
	req.MinBytes = 1
	req.MaxBytes = r.MaxBytes
	req.Topics = []kmsg.FetchRequestTopic{{Topic: r.Topic, TopicID: r.TopicID, Partitions: []kmsg.FetchRequestTopicPartition{partition}}}
	if r.ReadCommitted {
		req.IsolationLevel = 1
	}

	// With an inter.broker.protocol.version below 2.8, a broker reports no ids, but still offers the versions that require them.
	if r.TopicID == [16]byte{} {
		return byName{req}
	}
	return req
}

// lastVersionWithNames is the last version of Fetch that identifies topics by name (KIP-516).
const lastVersionWithNames = 12

type byName struct{ *kmsg.FetchRequest }

func (byName) MaxVersion() int16 { return lastVersionWithNames }
