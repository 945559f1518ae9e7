package monitor

import (
	"slices"
	"time"
)

// maxMarks bounds the memory of a queueClock during a long stall.
const maxMarks = 512

// queueClock measures how long a consumer has been behind its producer, if their items carry no
// time. It notes when the producer was first seen at each position, so its result is a lower bound.
type queueClock struct {
	marks []mark // ascending; the consumer has reached none of them
}

type mark struct {
	position uint64
	at       time.Time
}

// observe records the positions of the producer and the consumer.
func (c *queueClock) observe(at time.Time, produced, consumed uint64) {
	for i := range c.marks { // a failover or a DELETE can shorten the queue
		c.marks[i].position = min(c.marks[i].position, produced)
	}

	c.marks = slices.DeleteFunc(c.marks, func(m mark) bool { return m.position <= consumed })
	if produced <= consumed || len(c.marks) > 0 && c.marks[len(c.marks)-1].position == produced {
		return
	}
	if len(c.marks) == maxMarks {
		for i := range maxMarks / 2 {
			c.marks[i] = c.marks[2*i]
		}
		c.marks = c.marks[:maxMarks/2]
	}

	c.marks = append(c.marks, mark{produced, at})
}

// age returns how long ago the producer was first seen past a position, or 0 if it is not past it.
func (c *queueClock) age(now time.Time, position uint64) time.Duration {
	for _, m := range c.marks {
		if m.position > position {
			return max(0, now.Sub(m.at))
		}
	}
	return 0
}
