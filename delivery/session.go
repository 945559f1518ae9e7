package delivery

import (
	"sync/atomic"

	"github.com/jackc/pglogrepl"
)

// Session holds the conditions under which one session publishes. Its parts each get a copy.
type Session struct {
	Admission

	// A streaming session adds how it begins, once it has its slot.
	Copying bool // with a handover, which marks its rows even with keep
	Replays bool // with rows that were polled, some of which it may publish again
}

// Admission is the result of Tables.Ensure.
type Admission struct {
	// HasState is whether walrelay_state exists and this role may use it. Without it the relay must not
	// change modes, because the next stream would republish the polled rows.
	HasState   bool
	WhyNoState string // the reason and the fix

	// LeavingKeep is set while rows that RELAY_AFTER_PUBLISH=keep has published may still be pending. The session marks
	// what it publishes, but as with keep, only the slot shows which rows remain.
	LeavingKeep bool

	// ShardedByAggregateID is set if the shard cannot keep the order of a partition key.
	ShardedByAggregateID bool

	// SkipsMarked is set if the first start has waited with a slot, and no relay has published since. A row of that slot which
	// is no longer pending was then sent by another publisher.
	SkipsMarked bool

	// DeadLetterOID identifies the dead-letter table. It is 0 if there is none.
	DeadLetterOID uint32

	// StopAt, unless 0, ends a stream before the first commit at or after it, where the shard count changes.
	StopAt pglogrepl.LSN
}

// LacksState reports whether the relay would use walrelay_state, but cannot. That is never so with NoTables.
func (a Admission) LacksState() bool { return a.WhyNoState != "" }

// LatestAdmission is for code that outlives sessions, such as the disk guard. A session has its Session instead.
// It is safe for concurrent use.
type LatestAdmission struct{ admission atomic.Pointer[Admission] }

// MayHaveState is true until a session is admitted, and then its HasState.
func (l *LatestAdmission) MayHaveState() bool {
	a := l.admission.Load()
	return a == nil || a.HasState
}

// LeavingKeep is false until a session is admitted.
func (l *LatestAdmission) LeavingKeep() bool {
	a := l.admission.Load()
	return a != nil && a.LeavingKeep
}
