package sink

import (
	"testing"
	"testing/synctest"
	"time"
)

func TestUnwantedTopicCountsNoErrors(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		k, p := startWithoutCreating(t)
		failsLately := func() bool {
			_, last := p.Refusals()
			return time.Since(last.At) < unwantedAfter
		}

		p.waitsFor("rare")
		for range 30 {
			time.Sleep(2 * time.Second)
			if _, err := p.WritableTopics(t.Context(), []string{"rare"}); err != nil || !failsLately() {
				t.Fatalf("a topic with dead letters is no longer observed (%v)", err)
			}
		}

		time.Sleep(time.Minute)
		if failsLately() {
			t.Error("errors are counted although nothing wants the topic")
		}
		if p.waitsFor("rare") {
			t.Error("the next record has waited again")
		}

		time.Sleep(time.Minute)
		k.create(t, "rare", 1, nil)
		p.log.await(t, "topic can be written to again")
		p.deliver("rare")
	})
}

// A new session replays the events of a burst, some of them long after their topics have become unwritable.
func TestUnwantedTopicNeedsNoLookupForItsNextRecord(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		_, p := startWithoutCreating(t)
		p.waitsFor("rare")
		time.Sleep(time.Minute)

		if state := p.topics.get("rare").state(); state != topicUnwritable {
			t.Errorf("the topic is %v, so its next record would stop the stream for a lookup", state)
		}
	})
}
