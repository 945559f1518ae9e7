package sink

import (
	"errors"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kmsg"

	"walrelay/router"
)

func TestExplicitPartitionAndTimestamp(t *testing.T) {
	k := anyKafka(t)
	topic := name(t, "chosen")
	k.create(t, topic, 4, nil)
	p := start(t, k, nil)
	at := time.Now().Add(-time.Hour).Truncate(time.Millisecond)
	for partition := range int32(4) {
		if err := p.try(uint64(partition), router.Record{Topic: topic, Key: []byte("the same"), Partition: partition, Placed: true, Timestamp: at}); err != nil {
			t.Fatal(err)
		}
	}

	if failed := p.acks.wait(t, 4); len(failed) > 0 {
		t.Fatal(failed)
	}

	got := k.read(t, topic, 4)
	for partition := range int32(4) {
		if records := got[partition]; len(records) != 1 || !records[0].Timestamp.Equal(at) {
			t.Errorf("partition %d has %v, want one record of %v", partition, records, at)
		}
	}

	err := p.try(9, router.Record{Topic: topic, Partition: 4, Placed: true})
	if row, ok := errors.AsType[*RowError](err); !ok || row.Reason != NoPartition || Classify(err) != Row {
		t.Errorf("partition 4 of 4: %v", err)
	}
}

// INVALID_TIMESTAMP has class Row for an explicit timestamp, and Session (clock skew) otherwise.
func TestRejectedTimestamp(t *testing.T) {
	k := startFake(t, kfake.SeedTopics(1, "t"))
	p := start(t, k, nil)
	for token, c := range []struct {
		at   time.Time
		want Class
	}{{time.Time{}, Session}, {time.UnixMilli(1), Row}} {
		k.fake.ControlKey(int16(kmsg.Produce), func(req kmsg.Request) (kmsg.Response, error, bool) {
			const invalidTimestamp = 32
			produce := req.(*kmsg.ProduceRequest)
			resp := produce.ResponseKind().(*kmsg.ProduceResponse)
			for _, rt := range produce.Topics {
				partition := kmsg.NewProduceResponseTopicPartition()
				partition.ErrorCode = invalidTimestamp
				topic := kmsg.NewProduceResponseTopic()
				topic.Topic = rt.Topic
				topic.TopicID = rt.TopicID
				topic.Partitions = append(topic.Partitions, partition)
				resp.Topics = append(resp.Topics, topic)
			}
			return resp, nil, true
		})
		if err := p.try(uint64(token), router.Record{Topic: "t", Key: []byte("k"), Timestamp: c.at}); err != nil {
			t.Fatal(err)
		}

		err := p.acks.wait(t, token+1)[uint64(token)]
		if err == nil || Classify(err) != c.want {
			t.Errorf("timestamp %v: %v is of class %v, want %v", c.at, err, Classify(err), c.want)
		}
	}
}
