package sink

import "time"

// unwantedAfter exceeds the intervals at which the relay offers a waiting event again, and calls WritableTopics for its dead letters.
const unwantedAfter = 10 * time.Second

// takeWanted reports whether an event or dead letter has asked for the topic since its last lookup, and updates wantedAt.
func (t *topic) takeWanted(now time.Time) bool {
	wanted := t.wanted.Swap(false)
	if wanted || t.queue.hasEntries() {
		t.wantedAt = now
	}
	return wanted
}

func (t *topic) recentlyWanted() bool {
	return t.name == CheckpointTopic || time.Since(t.wantedAt) <= unwantedAfter
}

// unwanted reports whether the topic is unwritable, and nothing waits for it. Its failed lookups then count as no errors.
func (t *topic) unwanted() bool { return t.state() == topicUnwritable && !t.recentlyWanted() }
