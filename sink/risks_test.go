package sink

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kmsg"

	"walrelay/router"
)

// Several relays create the same topic concurrently. One succeeds, and none reports an error.
func TestTopicIsCreatedOnceWithItsConfig(t *testing.T) {
	k := anyKafka(t)
	topic := name(t, "new")
	var relays []*running
	for range 4 {
		relays = append(relays, start(t, k, func(c *Config) {
			c.TopicPartitions = 5
			c.TopicConfig = TopicConfig{{"retention.ms", "86400000"}, {"cleanup.policy", "compact,delete"}}
		}))
	}

	ctx, cancel := context.WithTimeout(t.Context(), waitTimeout)
	defer cancel()

	var all sync.WaitGroup
	for _, p := range relays {
		all.Go(func() {
			if err := p.awaitTopic(ctx, topic); err != nil {
				t.Error(err)
			}
		})
	}

	all.Wait()
	k.awaitLeaders(t, topic) // a broker that takes seconds to create the partitions would deserve a warning
	created := 0
	for i, p := range relays {
		p.send(0, topic, fmt.Sprint(i), "v")
		if failed := p.acks.wait(t, 1); len(failed) > 0 {
			t.Error(failed)
		}
		created += p.log.count("topic created")
		if strings.Contains(p.log.String(), "level=WARN") {
			t.Errorf("warnings:\n%s", p.log)
		}
	}
	if created != 1 {
		t.Errorf("created %d times", created)
	}

	configs, err := k.admin.DescribeTopicConfigs(t.Context(), topic)
	if err != nil {
		t.Fatal(err)
	}

	got := map[string]string{}
	for _, c := range configs[0].Configs {
		got[c.Key] = c.MaybeValue()
	}
	if got["retention.ms"] != "86400000" || got["cleanup.policy"] != "compact,delete" {
		t.Errorf("retention.ms %q, cleanup.policy %q", got["retention.ms"], got["cleanup.policy"])
	}
}

func TestBrokerRejectsTopicConfig(t *testing.T) {
	t.Parallel()
	k := anyKafka(t)
	if k.fake != nil { // kfake accepts any configuration
		k.fake.Fault(kfake.Fault{Keys: []kmsg.Key{kmsg.CreateTopics}, Err: kerr.InvalidConfig, Count: -1})
	}

	p := start(t, k, func(c *Config) {
		c.TopicConfig = TopicConfig{{"no.such.setting", "1"}}
		c.UnknownTopicWait = 200 * time.Millisecond
	})
	err := p.try(0, router.Record{Topic: name(t, "new"), Key: []byte("k")})
	if te, ok := errors.AsType[*TopicError](err); !ok || !strings.Contains(te.remedy, "KAFKA_TOPIC_CONFIG") {
		t.Errorf("got %v", err)
	}
}

// refresh reloads all topics and waits for the given one.
func (r *running) refresh(topic string) {
	r.t.Helper()
	before := r.topics.get(topic).info.Load()
	r.topics.refreshAll()
	for deadline := time.Now().Add(waitTimeout); r.topics.get(topic).info.Load() == before; time.Sleep(time.Millisecond) {
		if time.Now().After(deadline) {
			r.t.Fatal("the topic is not looked up again")
		}
	}
}

func (r *running) expectRisk(k risk, warnings, topics int) {
	r.t.Helper()
	text := map[risk]string{lowMinInSync: "min.insync.replicas is 1", lowMessageLimit: "max.message.bytes is below",
		partitionsChanged: "partition count changed", pastRetention: "older than its topic's retention"}[k]
	if n := strings.Count(r.log.String(), text); n != warnings {
		r.t.Errorf("%v: logged %d times, want %d", k, n, warnings)
	}
	if n := r.topics.countRisk(k); n != topics {
		r.t.Errorf("%v: %d topics, want %d", k, n, topics)
	}
}

// The warning needs more than one broker, and is logged once per topic until it is fixed.
func TestLowMinInSyncWarning(t *testing.T) {
	alone := startFake(t, kfake.SeedTopics(1, "t"))
	p := start(t, alone, nil)
	p.send(0, "t", "k", "v")
	p.expectRisk(lowMinInSync, 0, 0)

	k := startFake(t, kfake.NumBrokers(3))
	for _, topic := range []string{"a", "b"} {
		if _, err := k.admin.CreateTopic(t.Context(), 1, 3, map[string]*string{"min.insync.replicas": new("1")}, topic); err != nil {
			t.Fatal(err)
		}
	}

	p = start(t, k, nil)
	p.send(0, "a", "k", "v")
	p.send(1, "b", "k", "v")
	p.refresh("a")
	p.expectRisk(lowMinInSync, 2, 2)

	k.set(t, "a", "min.insync.replicas", "2")
	p.refresh("a")
	p.expectRisk(lowMinInSync, 2, 1)
	k.set(t, "a", "min.insync.replicas", "1")
	p.refresh("a")
	p.expectRisk(lowMinInSync, 3, 2)
}

func TestLowMessageLimitWarning(t *testing.T) {
	k := anyKafka(t)
	topic := name(t, "small")
	k.create(t, topic, 1, map[string]string{"max.message.bytes": "5000"})
	p := start(t, k, nil)
	p.send(0, topic, "k", "v")
	p.refresh(topic)
	p.expectRisk(lowMessageLimit, 1, 1)

	k.set(t, topic, "max.message.bytes", "2000000")
	p.refresh(topic)
	p.expectRisk(lowMessageLimit, 1, 0)
}

// The warning does not apply with LogAppendTime, unlimited retention or compaction only.
func TestTimestampPastRetentionWarning(t *testing.T) {
	k := anyKafka(t)
	topic := name(t, "past")
	k.create(t, topic, 1, map[string]string{"retention.ms": "3600000"})
	p := start(t, k, nil)
	token := uint64(0)
	send := func(age time.Duration) {
		t.Helper()
		if err := p.try(token, router.Record{Topic: topic, Key: []byte("k"), Timestamp: time.Now().Add(-age)}); err != nil {
			t.Fatal(err)
		}
		token++
		p.acks.wait(t, int(token))
	}

	send(59 * time.Minute)
	p.expectRisk(pastRetention, 0, 0)
	send(61 * time.Minute)
	send(61 * time.Minute)
	p.expectRisk(pastRetention, 1, 1)
	if log := p.log.String(); !strings.Contains(log, "insert the deleted events again, or, only with RELAY_AFTER_PUBLISH=mark, replay") {
		t.Errorf("the remedy must also work with keep and delete, which replay refuses: %s", log)
	}

	for i, fix := range []struct{ name, value string }{{"retention.ms", "-1"}, {"message.timestamp.type", "LogAppendTime"}, {"cleanup.policy", "compact"}} {
		k.set(t, topic, fix.name, fix.value)
		p.refresh(topic)
		send(2 * time.Hour)
		p.expectRisk(pastRetention, i+1, 0)
		k.set(t, topic, fix.name, map[string]string{"retention.ms": "3600000", "message.timestamp.type": "CreateTime", "cleanup.policy": "delete"}[fix.name])
		p.refresh(topic)
		send(2 * time.Hour)
		p.expectRisk(pastRetention, i+2, 1)
	}
}

func TestPartitionCountWarning(t *testing.T) {
	k := anyKafka(t)
	topic := name(t, "grows")
	k.create(t, topic, 2, nil)
	p := start(t, k, nil)
	p.send(0, topic, "k", "v")
	p.refresh(topic)
	p.expectRisk(partitionsChanged, 0, 0)
	if _, err := k.admin.UpdatePartitions(t.Context(), 6, topic); err != nil {
		t.Fatal(err)
	}

	for deadline := time.Now().Add(waitTimeout); p.topics.countRisk(partitionsChanged) == 0 && time.Now().Before(deadline); {
		p.refresh(topic) // new partitions take a moment to propagate
	}

	p.refresh(topic)
	p.expectRisk(partitionsChanged, 1, 1)
	if !strings.Contains(p.log.String(), "before=2 now=6") {
		t.Errorf("said:\n%s", p.log)
	}

	p.send(1, topic, "k", "v")
	if failed := p.acks.wait(t, 2); len(failed) > 0 {
		t.Error(failed)
	}
}

// A recreated topic has no earlier records, so a different partition count is harmless.
func TestRecreatedTopicHasNoPartitionWarning(t *testing.T) {
	k := startFake(t)
	k.create(t, "t", 2, nil)
	p := start(t, k, nil)
	p.send(0, "t", "k", "v")
	p.acks.wait(t, 1)
	if _, err := k.admin.DeleteTopic(t.Context(), "t"); err != nil {
		t.Fatal(err)
	}

	k.create(t, "t", 6, nil)
	p.topics.refreshAll()
	p.log.await(t, "kafka client replaced")
	p.send(1, "t", "k", "v")
	p.expectRisk(partitionsChanged, 0, 0)
}
