package sink

import (
	"strings"
	"testing"
	"testing/synctest"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// kgo caches a failed InitProducerId forever, so the client must be replaced.
func TestProducerIDRefusedOnce(t *testing.T) {
	k := startFake(t, kfake.SeedTopics(1, "t"))
	k.fake.Fault(kfake.Fault{Keys: []kmsg.Key{kmsg.InitProducerID}, Err: kerr.UnknownServerError, Count: 1})
	p := start(t, k, nil)
	p.send(0, "t", "k", "refused")
	if err := p.acks.wait(t, 1)[0]; Classify(err) != Session || err == nil {
		t.Fatalf("got %v", err)
	}
	p.log.await(t, "kafka client replaced")

	p.send(1, "t", "k", "taken")
	if failed := p.acks.wait(t, 2); failed[1] != nil {
		t.Fatal(failed[1])
	}
}

// forgetProducer rejects the next producer id that writes: in that epoch, or in all of them.
func (k *kafka) forgetProducer(allEpochs bool) {
	var forgotten *kmsg.RecordBatch
	k.fake.Fault(kfake.Fault{Keys: []kmsg.Key{kmsg.Produce}, Err: kerr.InvalidProducerIDMapping, Count: -1, When: func(req kmsg.Request) bool {
		var batch kmsg.RecordBatch
		if batch.ReadFrom(req.(*kmsg.ProduceRequest).Topics[0].Partitions[0].Records) != nil {
			return false
		}
		if forgotten == nil {
			forgotten = &batch
		}
		return batch.ProducerID == forgotten.ProducerID && (allEpochs || batch.ProducerEpoch == forgotten.ProducerEpoch)
	}})
}

func TestForgottenEpochIsNoLoss(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		k, dialer := startVirtualFake(t)
		k.forgetProducer(false)
		p := start(t, k, nil, dialer)
		p.send(0, "t", "k", "v")
		if failed := p.acks.wait(t, 1); len(failed) > 0 {
			t.Error(failed)
		}
		if lost, replaced := p.metrics.dataLoss.Load(), p.metrics.replaced.Load(); lost != 0 || replaced != 0 {
			t.Errorf("%d losses are reported, and %d clients replaced", lost, replaced)
		}
	})
}

func TestForgottenProducerIDIsReplaced(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		k, dialer := startVirtualFake(t)
		k.create(t, "t", 1, nil)
		k.forgetProducer(true)
		k.fake.Fault(kfake.Fault{Keys: []kmsg.Key{kmsg.Produce}, Err: kerr.RequestTimedOut}) // kgo cannot cancel such a batch
		p := start(t, k, nil, dialer)
		p.send(0, "t", "k", "rejected")
		if err := p.acks.wait(t, 1)[0]; err == nil || Classify(err) != Session {
			t.Fatalf("got %v", err)
		}

		p.send(1, "t", "k", "taken")
		if failed := p.acks.wait(t, 2); failed[1] != nil {
			t.Fatal(failed[1])
		}
		if log := p.log.String(); strings.Contains(log, "level=ERROR") || !strings.Contains(log, `reason="the broker no longer knows the producer id"`) {
			t.Error("want the reason for the new client, and no error")
		}
	})
}
