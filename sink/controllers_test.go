package sink

import (
	"errors"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// A createFault answers a request to create topics. An error closes the connection.
type createFault func(*kafka, *kmsg.CreateTopicsRequest) (kmsg.Response, error)

func closeConnection(*kafka, *kmsg.CreateTopicsRequest) (kmsg.Response, error) {
	return nil, errors.New("no controller")
}

func reportTimeout(_ *kafka, req *kmsg.CreateTopicsRequest) (kmsg.Response, error) {
	resp := req.ResponseKind().(*kmsg.CreateTopicsResponse)
	for _, t := range req.Topics {
		resp.Topics = append(resp.Topics, kmsg.CreateTopicsResponseTopic{Topic: t.Topic, ErrorCode: kerr.RequestTimedOut.Code})
	}
	return resp, nil
}

// answerTooLate is what Apache Kafka does while its controllers have no quorum.
func answerTooLate(k *kafka, req *kmsg.CreateTopicsRequest) (kmsg.Response, error) {
	k.fake.SleepControl(func() { time.Sleep(time.Minute) })
	return reportTimeout(k, req)
}

func (k *kafka) loseControllers(fault createFault) (restore func()) {
	var restored atomic.Bool
	k.fake.ControlKey(int16(kmsg.CreateTopics), func(req kmsg.Request) (kmsg.Response, error, bool) {
		if restored.Load() {
			return nil, nil, false
		}

		resp, err := fault(k, req.(*kmsg.CreateTopicsRequest))
		k.fake.KeepControl()
		return resp, err, true
	})
	return func() { restored.Store(true) }
}

func TestNewTopicWaitsForTheControllers(t *testing.T) {
	for name, fault := range map[string]createFault{"no answer": answerTooLate, "closed connection": closeConnection, "error code": reportTimeout} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) { testWithoutControllers(t, fault) })
		})
	}
}

func testWithoutControllers(t *testing.T, fault createFault) {
	defer time.Sleep(2 * time.Minute) // for the broker's late answers

	k, dialer := startVirtualFake(t)
	k.create(t, "existing", 1, nil)
	restore := k.loseControllers(fault)
	defer restore()
	p := start(t, k, func(c *Config) { c.UnknownTopicWait = time.Second }, dialer)

	began := time.Now()
	p.mustQueue(0, "new", "k", "0")
	time.Sleep(time.Second)
	p.mustQueue(1, "existing", "k", "1")
	p.mustQueue(2, "new", "k", "2")
	time.Sleep(createTimeout + requestTimeout)
	if n := p.Published(); n != 1 {
		t.Errorf("%d records are published after one attempt to create a topic, want that of the existing topic", n)
	}

	time.Sleep(2 * stallTimeout)
	if log := p.log.String(); !strings.Contains(log, `msg="topic is not ready" topic=new`) || strings.Count(log, "level=WARN") != 1 {
		t.Error("want one warning, which names the new topic")
	}
	if _, last := p.Refusals(); last.Topic != "new" || last.Reason == Unreachable || !strings.Contains(last.Text, "controllers") {
		t.Errorf("the last failure is %+v", last)
	}
	if waiting := p.Waiting(); waiting["new"] != 2 {
		t.Errorf("the waiting records are %v", waiting)
	}
	if age := p.OldestQueued(); age != time.Since(began) || p.Oldest() != 0 {
		t.Errorf("after %v, the oldest queued record has the age %v, and the oldest sent one %v", time.Since(began), age, p.Oldest())
	}

	restore()
	if failed := p.acks.wait(t, 3); len(failed) > 0 {
		t.Errorf("failed: %v", failed)
	}
	if age := p.OldestQueued(); age != 0 {
		t.Errorf("the empty queue has the age %v", age)
	}
}

func TestExistingTopicOpensBeforeAnotherIsCreated(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		defer time.Sleep(2 * time.Minute) // for the broker's late answers

		k, dialer := startVirtualFake(t)
		k.create(t, "slow", 1, nil)
		k.create(t, "later", 1, nil)
		k.create(t, "existing", 1, nil)
		restore := k.loseControllers(answerTooLate)
		defer restore()
		p := start(t, k, nil, dialer)

		// The topics that are needed during a slow lookup share the next one.
		k.fake.ControlKey(int16(kmsg.DescribeConfigs), func(kmsg.Request) (kmsg.Response, error, bool) {
			k.fake.SleepControl(func() { time.Sleep(2 * time.Second) })
			return nil, nil, false
		})
		p.mustQueue(0, "slow", "k", "0")
		time.Sleep(time.Second)
		p.mustQueue(1, "new", "k", "1")
		p.mustQueue(2, "existing", "k", "2")

		time.Sleep(createTimeout / 2)
		if n := p.Published(); n != 2 {
			t.Errorf("%d records are published, want those of both existing topics", n)
		}

		// A polling relay reads its next batch only after the attempt has failed.
		p.log.await(t, "topic is not ready")
		time.Sleep(2 * time.Second)
		p.mustQueue(3, "later", "k", "3")
		time.Sleep(createTimeout / 2)
		if p.Published() != 3 {
			t.Error("the next batch waits for a second attempt")
		}
	})
}
