package sink

import (
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kmsg"

	"walrelay/router"
)

// New topics are looked up and created in batches.
func TestManyNewTopics(t *testing.T) {
	t.Parallel()
	k := startFake(t)
	var lookups atomic.Int64
	k.fake.ControlKey(int16(kmsg.DescribeConfigs), func(kmsg.Request) (kmsg.Response, error, bool) {
		k.fake.KeepControl()
		lookups.Add(1)
		return nil, nil, false
	})

	p := start(t, k, nil)
	const topics = 300
	for token := range uint64(2 * topics) {
		p.mustQueue(token, fmt.Sprintf("tenant.%d", token%topics), "k", fmt.Sprint(token))
	}
	if failed := p.acks.wait(t, 2*topics); len(failed) > 0 {
		t.Fatalf("failed: %v", failed)
	}
	if n := lookups.Load(); n > topics/10 {
		t.Errorf("%d requests for the settings of %d topics", n, topics)
	}
	if records := k.read(t, "tenant.7", 2); len(records) != 1 {
		t.Errorf("a key's records are on %d partitions", len(records))
	}
}

// If a managed service rejects segment.bytes, the checkpoint topic is created without it.
func TestCheckpointTopicOnManagedService(t *testing.T) {
	k := startFake(t)
	k.fake.ControlKey(int16(kmsg.CreateTopics), func(r kmsg.Request) (kmsg.Response, error, bool) {
		k.fake.KeepControl()
		topic := r.(*kmsg.CreateTopicsRequest).Topics[0]
		resp := r.ResponseKind().(*kmsg.CreateTopicsResponse)
		resp.Topics = []kmsg.CreateTopicsResponseTopic{{Topic: topic.Topic, ErrorCode: kerr.PolicyViolation.Code}}
		return resp, nil, slices.ContainsFunc(topic.Configs, func(c kmsg.CreateTopicsRequestTopicConfig) bool { return c.Name == "segment.bytes" })
	})

	p := start(t, k, nil)
	p.mustQueue(0, CheckpointTopic, "k", "v")
	if failed := p.acks.wait(t, 1); len(failed) > 0 {
		t.Fatalf("failed: %v", failed)
	}

	configs, err := k.admin.DescribeTopicConfigs(t.Context(), CheckpointTopic)
	if err != nil {
		t.Fatal(err)
	}
	for _, c := range configs[0].Configs {
		if c.Key == "cleanup.policy" && c.MaybeValue() != "compact" || c.Key == "segment.bytes" && c.MaybeValue() == "8388608" {
			t.Errorf("%s is %s", c.Key, c.MaybeValue())
		}
	}
}

func TestCreatedTopicsAreReplicated(t *testing.T) {
	t.Parallel()
	k := startFake(t, kfake.NumBrokers(3))
	p := start(t, k, nil)
	for token, topic := range []string{"events", CheckpointTopic} {
		p.send(uint64(token), topic, "k", "v")
		if info := p.topics.get(topic).info.Load(); info.replicas != 3 || info.minInSync != 2 {
			t.Errorf("%s has %d replicas and min.insync.replicas=%d", topic, info.replicas, info.minInSync)
		}
	}
	p.expectRisk(lowMinInSync, 0, 0)

	manual := start(t, k, func(c *Config) { c.TopicCreate = false })
	manual.mustQueue(0, "manual", "k", "v")
	manual.log.await(t, "topic cannot be written to")
	if !strings.Contains(manual.log.String(), "--topic manual --replication-factor 3 --config min.insync.replicas=2)") {
		t.Error("the advised command does not replicate the topic")
	}
}

// The router cannot import this package, so it has its own copy of the name.
func TestRouterReservesTheCheckpointTopic(t *testing.T) {
	if router.CheckTopic(CheckpointTopic) == nil {
		t.Errorf("an event can go to %s", CheckpointTopic)
	}
}
