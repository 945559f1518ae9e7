package inbox

import (
	"testing"

	"github.com/twmb/franz-go/pkg/kmsg"
)

// A rebalance can read its offsets before the client has returned to a position, and commit them afterwards.
func TestCommitAfterARewindStopsAtThePosition(t *testing.T) {
	id := partitionID{"orders", 0}
	p := &position{id: id, next: 20, receipt: receipt{Database: "shop", Stored: 20}}
	d := &dispatcher{partitions: map[partitionID]*partition{id: {position: p}}}
	p.adopt(rewind, checkpoint{Offset: 10}, storedPositions{})
	p.seeking = false

	request := &kmsg.OffsetCommitRequest{Topics: []kmsg.OffsetCommitRequestTopic{
		{Topic: id.topic, Partitions: []kmsg.OffsetCommitRequestTopicPartition{{Offset: 20}}},
	}}
	if err := d.attachReceipts(request); err != nil {
		t.Fatal(err)
	}
	if got := request.Topics[0].Partitions[0].Offset; got != 10 {
		t.Errorf("committed offset %d, want 10", got)
	}
}

// Without the epoch, the next owner cannot detect that Kafka has truncated the log, and skips the records that replace the lost ones.
func TestPeriodicCommitKeepsTheLeaderEpoch(t *testing.T) {
	id := partitionID{"orders", 0}
	p := &position{id: id, next: 20, leaderEpoch: 3}
	d := newDispatcher(eventHandlers{}, nil, nil)
	d.partitions[id] = &partition{position: p}

	updates, _ := d.compare(nil, []*position{p}, storedPositions{Database: "shop"}, rewindPolicy{})
	p.next = 30
	p.leaderEpoch = 4
	d.markStored([]*position{p}, updates)

	if got := d.commitLimits(true)[id]; got.Offset != 20 || got.Epoch != 3 {
		t.Errorf("the limit is %+v, want offset 20 with epoch 3", got)
	}
}

// A periodic commit can read its offsets before a rebalance, and send them after that has dropped the receipts.
func TestPeriodicCommitOmitsRevokedPartitions(t *testing.T) {
	kept := partitionID{"orders", 0}
	revoked := partitionID{"orders", 1}
	d := newDispatcher(eventHandlers{}, nil, nil)
	d.partitions[kept] = &partition{position: &position{id: kept, stored: true, receipt: receipt{Stored: 10}}}
	d.partitions[revoked] = &partition{position: &position{id: revoked, revoked: true}}

	for mayLag, want := range map[bool]int64{true: 10, false: 20} {
		request := &kmsg.OffsetCommitRequest{Topics: []kmsg.OffsetCommitRequestTopic{
			{Topic: "orders", Partitions: []kmsg.OffsetCommitRequestTopicPartition{{Partition: 0, Offset: 20}, {Partition: 1, Offset: 20}}},
		}}
		lowerOffsets(request, d.commitLimits(mayLag))
		if got := request.Topics[0].Partitions; len(got) != 1 || got[0].Partition != 0 || got[0].Offset != want {
			t.Errorf("with mayLag=%t, the commit has %+v, want only offset %d of partition 0", mayLag, got, want)
		}
	}
}
