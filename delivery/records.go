package delivery

import (
	"time"

	"walrelay/sink"
)

// Records is the relay's part of a producer: all of it, or its lane in that of a worker. sink.Producer
// documents the methods.
type Records interface {
	Acquire() *sink.Entry
	Wake() <-chan struct{}
	FreeBytes() int64
	Waiting() map[string]int
	DiscardQueued() int

	OverdueTopics() []string
	Abandon()

	Oldest() time.Duration
	Published() int64
	Refusals() (map[string]uint64, sink.Refusal)
}
