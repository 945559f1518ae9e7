package audit

import (
	"context"
	"fmt"
	"sync"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kmsg"

	"walrelay/sink/kafkameta"
)

// listEndOffsets fails unless the offsets come from the current leaders.
//
// A broker that is cut off from the controller keeps answering for the partitions that it used to lead,
// and knows no newer topic. The events that it lacks would count as missing, and be published again.
func (c *consumer) listEndOffsets(ctx context.Context) (kadm.ListedOffsets, error) {
	epochs, err := c.newestLeaderEpochs(ctx) // first, so that an election in between is no error
	if err != nil {
		return nil, err
	}

	ends, err := c.admin.ListEndOffsets(ctx, c.names...)
	if err != nil {
		return nil, err
	}

	for at, epoch := range epochs {
		end, listed := ends.Lookup(at.topic, at.number)
		outdated := end.Err == nil && end.LeaderEpoch >= 0 && end.LeaderEpoch < epoch
		if !listed || outdated {
			return nil, fmt.Errorf("topic %s, partition %d: a broker has answered with outdated metadata: "+
				"retry, and if this persists, stop the broker that cannot reach the controller", at.topic, at.number)
		}
	}
	return ends, nil
}

// newestLeaderEpochs asks every broker, and ignores those that do not answer. It returns nothing if there is only one.
func (c *consumer) newestLeaderEpochs(ctx context.Context) (map[topicPartition]int32, error) {
	cluster, err := c.admin.BrokerMetadata(ctx) // ListBrokers would load every topic of the cluster
	if err != nil || len(cluster.Brokers) < 2 {
		return nil, err
	}

	ctx, cancel := context.WithTimeout(ctx, dialTimeout)
	defer cancel()

	views := make([]*kmsg.MetadataResponse, len(cluster.Brokers))
	var group sync.WaitGroup
	for i, broker := range cluster.Brokers {
		group.Go(func() {
			views[i], _ = kafkameta.Request(c.names...).RequestWith(ctx, c.client.Broker(int(broker.NodeID)))
		}) // nil after an error
	}
	group.Wait()

	epochs := make(map[topicPartition]int32)
	for _, view := range views {
		if view == nil {
			continue
		}

		for _, topic := range view.Topics {
			if topic.Topic == nil {
				continue
			}

			for _, p := range topic.Partitions {
				at := topicPartition{*topic.Topic, p.Partition}
				epochs[at] = max(epochs[at], p.LeaderEpoch)
			}
		}
	}
	return epochs, nil
}
