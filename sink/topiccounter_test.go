package sink

import (
	"sync/atomic"
	"testing"
)

type topicTotals struct{ topics, partitions atomic.Int64 }

func (tt *topicTotals) AddTopics(topics, partitions int) {
	tt.topics.Add(int64(topics))
	tt.partitions.Add(int64(partitions))
}

func TestProducerCountsItsTopics(t *testing.T) {
	var totals topicTotals
	check := func(wantTopics, wantPartitions int64) {
		t.Helper()
		if topics, partitions := totals.topics.Load(), totals.partitions.Load(); topics != wantTopics || partitions != wantPartitions {
			t.Errorf("%d topics with %d partitions, want %d with %d", topics, partitions, wantTopics, wantPartitions)
		}
	}

	k := startFake(t)
	k.create(t, "wide", 12, nil)
	t.Cleanup(func() { check(0, 0) }) // runs after the producer has stopped

	r := start(t, k, func(c *Config) { c.TopicCounter = &totals })
	for i, topic := range []string{"wide", "created", "wide"} {
		r.Revalidate() // repeats the lookup
		r.send(uint64(i), topic, "key", "value")
		r.acks.wait(t, i+1)
	}
	check(2, 15)
}
