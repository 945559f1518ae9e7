package sink

import (
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kmsg"

	"walrelay/sink/topicdelay"
)

// Each letter takes a second: r is a rejection, c a check, o a check during an outage, and f a check after a fix.
func TestReplicaShortage(t *testing.T) {
	for steps, want := range map[string]bool{
		"ccc":          false, // a newer broker accepts the records
		"crc":          true,
		"crc......ccc": true, // the events now wait as dead letters, so nothing is rejected
		"crcf":         false,
		"crcfc":        false,
		"crcoc":        false,
		"rcc":          false, // a replica may have caught up before the first check
		"ororcc":       false,
		"c.....r.c":    false, // an outage may have passed unseen
	} {
		var s replicaShortage
		var got bool
		now := time.Now()
		for _, step := range steps {
			now = now.Add(time.Second)
			switch step {
			case 'r':
				s.reject(now)
			case 'o':
				s.reset()
			case 'c', 'f':
				got, _ = s.check(step == 'c', now)
			}
		}
		if got != want {
			t.Errorf("%s: got %t", steps, got)
		}
	}
}

func TestTopicWithTooFewReplicasIsUnavailableUntilFixed(t *testing.T) {
	t.Parallel()
	k := startFake(t, kfake.NumBrokers(2))
	if _, err := k.admin.CreateTopic(t.Context(), 1, 1, map[string]*string{"min.insync.replicas": new("2")}, "t"); err != nil {
		t.Fatal(err)
	}
	k.fake.Fault(kfake.Fault{Keys: []kmsg.Key{kmsg.Produce}, Err: kerr.NotEnoughReplicas, Count: -1})
	p := start(t, k, nil)
	p.send(0, "t", "k", "v")

	await := func(unavailable bool) error {
		for deadline := time.Now().Add(waitTimeout); time.Now().Before(deadline); time.Sleep(100 * time.Millisecond) {
			if found, err := p.UnavailablePartitions(t.Context(), []string{"t"}); err == nil && (found["t"] != nil) == unavailable {
				return found["t"]
			}
		}
		t.Fatalf("the topic's unavailability does not become %t", unavailable)
		return nil
	}

	const fix = "--entity-name t --add-config min.insync.replicas=1"
	if advice := topicdelay.PartitionAdvice(await(true), "restart"); !strings.HasSuffix(advice, fix) {
		t.Errorf("the advice is: %s", advice)
	}

	p.log.await(t, "kafka returned a retriable error: retrying the records")
	p.log.await(t, "a topic has only one replica, despite its min.insync.replicas: a single broker failure can lose acknowledged records")
	if log := p.log.String(); !strings.Contains(log, fix) || strings.Contains(log, "restart") {
		t.Error("the log does not name the settings, or advises a restart")
	}

	k.set(t, "t", "min.insync.replicas", "1")
	_ = await(false)
}
