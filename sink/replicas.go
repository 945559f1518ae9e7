package sink

import (
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"walrelay/sink/topicdelay"
)

// replicaShortage detects that a topic rejects every record because it has fewer replicas than its min.insync.replicas.
//
// The metadata alone does not show that, because Kafka 3.7 and later accept such records while all replicas are in sync.
// Nor does a rejection, which a replica may have caused that has since caught up. So a rejection counts only between
// two checks that have found no outage.
type replicaShortage struct {
	mu         sync.Mutex
	rejectedAt time.Time // the last NOT_ENOUGH_REPLICAS
	checkedAt  time.Time // the last check, unless it has found an outage
	confirmed  bool
}

func (s *replicaShortage) reject(now time.Time) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.rejectedAt = now
}

// reset is called instead of check during an outage of a partition.
func (s *replicaShortage) reset() {
	s.mu.Lock()
	defer s.mu.Unlock()

	s.checkedAt = time.Time{}
	s.confirmed = false
}

// check reports whether the shortage exists, and whether the topic's configuration should be reloaded for the next check.
// tooFew tells whether the topic has fewer replicas than it requires.
func (s *replicaShortage) check(tooFew bool, now time.Time) (exists, reload bool) {
	s.mu.Lock()
	defer s.mu.Unlock()

	rejected := s.rejectedAt.After(s.checkedAt) && now.Sub(s.checkedAt) < overdueAge
	s.checkedAt = now
	s.confirmed = tooFew && (s.confirmed || rejected)
	return s.confirmed, s.confirmed || rejected
}

// checkAvailable returns an error if a partition of the topic accepts no records.
func (p *Producer) checkAvailable(t *topic, partitions []kmsg.MetadataResponseTopicPartition) error {
	minInSync := int(t.minInSync.Load())
	if err := checkPartitions(partitions, minInSync); err != nil || len(partitions) == 0 {
		t.shortage.reset()
		return err
	}

	replicas := fewestReplicas(partitions)
	exists, reload := t.shortage.check(replicas < minInSync, time.Now())
	if reload {
		p.topics.requestLookup(t)
	}
	if !exists {
		return nil
	}
	return &topicdelay.TooFewReplicas{Replicas: replicas, MinInSync: minInSync, Remedy: p.cfg.replicasHint(t.name, replicas, minInSync)}
}

// fewestReplicas requires at least one partition.
func fewestReplicas(partitions []kmsg.MetadataResponseTopicPartition) int {
	return len(slices.MinFunc(partitions, func(a, b kmsg.MetadataResponseTopicPartition) int { return len(a.Replicas) - len(b.Replicas) }).Replicas)
}

// noteNotEnoughReplicas records that error of a topic, and returns its fix.
func (p *Producer) noteNotEnoughReplicas(name string) (hint string) {
	t := p.topics.get(name)
	t.shortage.reject(time.Now())

	if info := t.info.Load(); info != nil && info.replicas < info.minInSync {
		return p.cfg.replicasHint(name, info.replicas, info.minInSync)
	}
	return inSyncHint
}

const inSyncHint = "restart the unavailable brokers: the topic has fewer replicas in sync than its min.insync.replicas; " + topicdelay.RemovedBrokersAdvice

func (c *Config) replicasHint(topic string, replicas, minInSync int) string {
	return fmt.Sprintf("raise the topic's replication factor to its min.insync.replicas of %d (kafka-reassign-partitions.sh), "+
		"or lower that setting: %s --alter --entity-type topics --entity-name %s --add-config min.insync.replicas=%d",
		minInSync, c.toolCommand("kafka-configs.sh"), topic, replicas)
}
