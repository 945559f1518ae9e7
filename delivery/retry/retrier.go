// Package retry works on the dead letters of one outbox, for polling and streaming sessions alike.
// Users may not rely on this package.
//
// At the start of a session, Retrier.Run purges expired dead letters, applies discard requests, corrects the stored topics
// and keys, publishes the dead letters that nothing blocks, and loads what the session must know about the others. It can
// leave a large retry or discard to the session, as a delivery.BackgroundRetry. Package delivery creates the dead letters.
package retry

import (
	"time"

	"walrelay/delivery"
	"walrelay/delivery/batch"
	"walrelay/internal/logonce"
)

// Retrier lasts for the process. Only the active session's goroutine may use it.
type Retrier struct {
	deps    *delivery.Deps // its Outbox is for the operations that must respect RELAY_AFTER_PUBLISH=keep
	batches *batch.Table
	carried *delivery.Carried
	logged  logonce.Messages

	// remainder is set if a background retry has left its last dead letters to the next session. That session checks the
	// table, so an outdated value is harmless. It must survive delivery.Memory.Admit, or relays that take turns would each
	// find the work and never do it.
	remainder bool

	// A statement that times out can cost the session its advisory lock, so the next one must not repeat it.
	slowDiscard bool      // the current discard leaves its outbox rows
	nextPurge   time.Time // zero unless a purge has failed
}

// New returns a Retrier without connecting.
func New(batches *batch.Table, carried *delivery.Carried) *Retrier {
	return &Retrier{deps: batches.Deps, batches: batches, carried: carried}
}
