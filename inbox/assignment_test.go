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
