package sink

import (
	"fmt"
	"testing"

	"github.com/twmb/franz-go/pkg/kmsg"
)

func TestCheckPartitions(t *testing.T) {
	one := []int32{1}
	three := []int32{1, 2, 3}
	for _, c := range []struct {
		leader        int32
		replicas, isr []int32
		want          string
	}{
		{1, three, three[:2], "<nil>"},
		{1, one, one, "<nil>"}, // not an outage: no further replica could join
		{-1, one, one, "partition 4 has no leader"},
		{1, three, one, "partition 4 has 1 in-sync replicas, and min.insync.replicas is 2"},
	} {
		partition := kmsg.MetadataResponseTopicPartition{Partition: 4, Leader: c.leader, Replicas: c.replicas, ISR: c.isr}
		if got := fmt.Sprint(checkPartitions([]kmsg.MetadataResponseTopicPartition{partition}, 2)); got != c.want {
			t.Errorf("%+v: got %q", c, got)
		}
	}
}
