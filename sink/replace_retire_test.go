package sink

import (
	"errors"
	"testing"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kmsg"

	"walrelay/router"
	"walrelay/test/harness"
)

func TestClientForgetsATopicThatIsGone(t *testing.T) {
	t.Parallel()
	deleted := func(t *testing.T, k *kafka) { k.delete(t, "gone") }
	for name, c := range map[string]struct {
		transactional bool
		remove        func(*testing.T, *kafka)
	}{
		"deleted":              {false, deleted},
		"deleted exactly-once": {true, deleted},
		"fewer partitions": {false, func(t *testing.T, k *kafka) {
			deleted(t, k)
			if _, err := k.admin.CreateTopic(t.Context(), 1, 1, nil, "gone"); err != nil {
				t.Fatal(err)
			}
		}},
		"denied": {false, func(_ *testing.T, k *kafka) {
			k.fake.Fault(kfake.Fault{Keys: []kmsg.Key{kmsg.Metadata}, Topic: "gone", Err: kerr.TopicAuthorizationFailed, Count: -1})
		}},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			k := startFake(t, kfake.SeedTopics(1, "kept"), kfake.SeedTopics(2, "gone"))
			r := start(t, k, func(cfg *Config) { cfg.Transactional = c.transactional })
			publish := func(topic string) error {
				to := &saver{acks: newAcks()}
				if err := r.offer(to, 1, router.Record{Topic: topic, Key: []byte("k")}); err != nil {
					return err
				}
				return to.wait(t, 1)[1]
			}
			if c.transactional {
				r.resume(t, "shard")
			}
			if err := errors.Join(publish("kept"), publish("gone")); err != nil {
				t.Fatal(err)
			}

			first := r.client.Load()
			c.remove(t, k)
			first.ForceMetadataRefresh()
			harness.Eventually(t, "the client is replaced", func() bool { return r.client.Load() != first })
			harness.Eventually(t, "no lookup is pending", func() bool { return r.topics.count(func(t *topic) bool { return t.requested.Load() }) == 0 })

			if c.transactional {
				if err := publish("kept"); !errors.Is(err, errTopicChanged) { // only Resume may obtain a producer epoch
					t.Fatalf("got %v before Resume", err)
				}
				r.resume(t, "shard")
			}
			if err := publish("kept"); err != nil {
				t.Fatal(err)
			}
			if n := k.end(t, "kept"); n < 2 || r.log.count("topic=gone") > 0 {
				t.Errorf("the other topic ends at offset %d\n%s", n, r.log)
			}
		})
	}
}
