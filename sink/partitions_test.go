package sink

import (
	"fmt"
	"strings"
	"testing"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"walrelay/sink/topicdelay"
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

// A cluster that was scaled down assigns the replicas of a new topic to brokers that will never return.
func TestAdviceForMissingReplicasCoversRemovedBrokers(t *testing.T) {
	err := checkPartitions([]kmsg.MetadataResponseTopicPartition{{Leader: 1, Replicas: []int32{1, 2, 3}, ISR: []int32{1}}}, 2)
	status := topicdelay.Group([]topicdelay.Delay{{Topic: "orders", Cause: topicdelay.Partition, Err: err}})[0].Advice(nil, false)

	for _, advice := range []string{topicdelay.PartitionAdvice(err, "restart its brokers"), status, retriableHint(kerr.NotEnoughReplicas.Message)} {
		for _, want := range []string{"lower the topic's min.insync.replicas", "kafka-cluster.sh unregister", "KAFKA_TOPIC_REPLICATION_FACTOR"} {
			if !strings.Contains(advice, want) {
				t.Errorf("%q lacks %q", advice, want)
			}
		}
	}
}
