package sink

// A TopicCounter tracks the topics and partitions for which Kafka clients retain memory. Several
// producers may call AddTopics concurrently. Its arguments are negative if a topic was deleted or a
// producer has stopped.
type TopicCounter interface {
	AddTopics(topics, partitions int)
}

// countPartitions reports that a topic now has so many partitions, or is no longer used if that is 0.
// Only topics.run calls it.
func (ts *topics) countPartitions(t *topic, partitions int) {
	if counter := ts.p.cfg.TopicCounter; counter != nil && partitions != t.countedPartitions {
		counter.AddTopics(min(partitions, 1)-min(t.countedPartitions, 1), partitions-t.countedPartitions)
		t.countedPartitions = partitions
	}
}
