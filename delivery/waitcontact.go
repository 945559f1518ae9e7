package delivery

import (
	"sync/atomic"
	"time"
)

// WaitContact is when PostgreSQL last answered a session that waits, as a standby or during a pause. It outlasts
// a session that fails, so that the status can date the outage. It is safe for concurrent use.
type WaitContact struct{ at atomic.Pointer[time.Time] }

// Record notes an answer.
func (c *WaitContact) Record() { c.at.Store(new(time.Now())) }

// Clear forgets the last answer, because that wait is over.
func (c *WaitContact) Clear() { c.at.Store(nil) }

// Last returns the time of the last answer, or zero.
func (c *WaitContact) Last() time.Time {
	if at := c.at.Load(); at != nil {
		return *at
	}
	return time.Time{}
}
