package failedevents

import (
	"strings"
	"time"

	"walrelay/postgres/settle"
)

// event is a failed event. Its JSON fields have the names of those of a relay's dead letter.
type event struct {
	Row       int64                   `json:"letter"`
	Consumer  string                  `json:"consumer"`
	EventID   string                  `json:"event_id"`
	Topic     string                  `json:"topic"`
	Key       *string                 `json:"key"`
	Reason    settle.DeadLetterReason `json:"reason"`
	Error     string                  `json:"error,omitempty"`
	Attempts  int                     `json:"attempts"`
	StoredAt  time.Time               `json:"held_at"`
	BlockedBy string                  `json:"behind,omitempty"` // the id of its key's first event, if that is another
	Blocks    int                     `json:"blocks"`           // for the first event of a key, the number of later ones
}

// queue identifies the events that a consumer must handle in order.
type queue struct {
	consumer, topic, key string
	row                  int64 // set for an event without a key, which blocks no other
}

func (e *event) queue() queue {
	if e.Key == nil {
		return queue{row: e.Row}
	}
	return queue{consumer: e.Consumer, topic: e.Topic, key: *e.Key}
}

// retries is how often the event has failed again since it was stored. The tries before that are not recorded.
func (e *event) retries() int { return max(0, e.Attempts-1) }

// blockedMessage is part of the error WR001, which a consumer stores as the reason of an event that it has not tried.
const blockedMessage = " is blocked: an earlier event of its key is dead-lettered"

// classify sets the reason. The first event of a key has not been tried either if its predecessor has just been discarded.
func (e *event) classify() {
	e.Reason = settle.Poison
	if e.BlockedBy != "" || strings.Contains(e.Error, blockedMessage) {
		e.Reason = settle.Blocked
		e.Error = ""
	}
}

// keysOf returns the events' keys. The result is not nil, which as a filter would match all.
func keysOf(events []*event) []string {
	keys := []string{}
	for _, e := range events {
		if e.Key != nil {
			keys = append(keys, *e.Key)
		}
	}
	return keys
}

// blockersAmong returns the events that block others, and counts those. It needs all events of their keys, in order.
func blockersAmong(events []*event) (blockers []*event) {
	first := make(map[queue]*event, len(events))
	for _, e := range events {
		blocker := first[e.queue()]
		if blocker == nil {
			first[e.queue()] = e
			continue
		}

		blocker.Blocks++
		if blocker.Blocks == 1 {
			blockers = append(blockers, blocker)
		}
	}
	return blockers
}

// link relates each event to the first of its key, if that is among blockers.
func link(events, blockers []*event) {
	first := make(map[queue]*event, len(blockers))
	for _, blocker := range blockers {
		first[blocker.queue()] = blocker
	}

	for _, e := range events {
		switch blocker := first[e.queue()]; {
		case blocker == nil:
		case blocker.Row == e.Row:
			e.Blocks = blocker.Blocks
		case blocker.Row < e.Row:
			e.BlockedBy = blocker.EventID
		}
		e.classify()
	}
}
