package sink

import (
	"encoding/binary"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// staleReads makes the broker answer as if the checkpoint partition ended at an earlier offset.
type staleReads struct {
	end              int64
	offsets, fetches atomic.Bool // which requests get such an answer
}

func (s *staleReads) install(t *testing.T, k *kafka) {
	log, err := locateCheckpoints(t.Context(), k.client)
	if err != nil {
		t.Fatal(err)
	}
	whole, err := log.fetch(t.Context(), 0)
	if err != nil {
		t.Fatal(err)
	}

	k.fake.ControlKey(kmsg.ListOffsets.Int16(), func(request kmsg.Request) (kmsg.Response, error, bool) {
		k.fake.KeepControl()
		partition := kmsg.NewListOffsetsResponseTopicPartition()
		partition.Offset = s.end
		response := request.ResponseKind().(*kmsg.ListOffsetsResponse)
		response.Topics = []kmsg.ListOffsetsResponseTopic{{Topic: CheckpointTopic, Partitions: []kmsg.ListOffsetsResponseTopicPartition{partition}}}

		wantsEnd := request.(*kmsg.ListOffsetsRequest).Topics[0].Partitions[0].Timestamp == -1
		return response, nil, wantsEnd && s.offsets.Load()
	})

	k.fake.ControlKey(kmsg.Fetch.Int16(), func(request kmsg.Request) (kmsg.Response, error, bool) {
		k.fake.KeepControl()
		wanted := request.(*kmsg.FetchRequest).Topics[0]
		partition := kmsg.NewFetchResponseTopicPartition()
		partition.HighWatermark = s.end
		partition.RecordBatches = batchesBetween(whole.RecordBatches, wanted.Partitions[0].FetchOffset, s.end)
		response := request.ResponseKind().(*kmsg.FetchResponse)
		response.Topics = []kmsg.FetchResponseTopic{{Topic: wanted.Topic, TopicID: wanted.TopicID, Partitions: []kmsg.FetchResponseTopicPartition{partition}}}
		return response, nil, s.fetches.Load()
	})
}

// batchesBetween selects encoded batches by their first offset.
func batchesBetween(batches []byte, from, to int64) (selected []byte) {
	for len(batches) > 0 {
		offset := int64(binary.BigEndian.Uint64(batches))
		size := 12 + binary.BigEndian.Uint32(batches[8:])
		if from <= offset && offset < to {
			selected = append(selected, batches[:size]...)
		}
		batches = batches[size:]
	}
	return selected
}

// A former leader lacks the end of the log. The relay resumes from the last committed checkpoint, or not at all.
func TestFormerLeaderCannotMislead(t *testing.T) {
	for lacks, offsets := range map[string]int64{"the abort marker": 1, "the last commit marker": 3, "the last checkpoint": 4} {
		t.Run(lacks, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				k, dialer := startVirtualFake(t)
				r := start(t, k, func(c *Config) { c.Transactional = true }, dialer)
				r.resume(t, "shard")
				to := &saver{acks: newAcks()}
				for token := uint64(1); token <= 3; token++ {
					if token == 3 {
						k.fake.Fault(kfake.Fault{Keys: []kmsg.Key{kmsg.EndTxn}, Err: kerr.UnknownServerError, Count: 1})
					}
					r.produceFor(t, to, token, "events")
					r.SendNow()
					to.wait(t, int(token))
				}

				stale := &staleReads{end: k.end(t, CheckpointTopic) + 1 - offsets} // the next Resume adds the abort marker
				stale.install(t, k)
				stale.offsets.Store(true)
				if s := r.resume(t, "shard"); s.Position.XID != 2 {
					t.Errorf("with a stale end offset, the checkpoint follows event %d, want 2", s.Position.XID)
				}

				stale.fetches.Store(true)
				if s, err := r.Resume(t.Context(), "shard"); err == nil {
					t.Errorf("with stale records, the relay resumes after event %d", s.Position.XID)
				}

				unreplicated := k.fake.Fault(kfake.Fault{Keys: []kmsg.Key{kmsg.Produce}, Err: kerr.RequestTimedOut, Count: -1})
				if _, err := r.Resume(t.Context(), "shard"); err == nil || !strings.Contains(err.Error(), "reaches the controller") {
					t.Errorf("with a former leader, Resume returns %v", err)
				}

				unreplicated.Remove()
				stale.fetches.Store(false)
				if s := r.resume(t, "shard"); s.Position.XID != 2 {
					t.Errorf("with the new leader, the checkpoint follows event %d, want 2", s.Position.XID)
				}
			})
		})
	}
}
