package delivery

import (
	"context"
	"sync/atomic"

	"github.com/jackc/pglogrepl"
	"github.com/jackc/pgx/v5"

	"walrelay/postgres/table"
)

// Admission holds the conditions under which a session publishes. They do not change during the session.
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

// latestSession is what Admit replaces.
type latestSession struct {
	admission atomic.Pointer[Admission]
	start     StreamStart // zero if the session polls
}

// Admit is the first step of every session under the advisory lock. It calls Tables.Ensure and keeps the result,
// forgets the state of the previous session, and clears the carried rows if the server or the leader has changed.
//
// The Diversion and the buffer of dead letters begin later, when the session has read the dead-letter table's schema.
func (s *Shared) Admit(ctx context.Context, conn *pgx.Conn, info table.Info) (Admission, error) {
	a, err := s.Tables.Ensure(ctx, conn, info)
	if err != nil {
		return a, err
	}

	s.session.admission.Store(&a)
	s.session.start = StreamStart{}
	s.DeadLetters.forget()
	return a, s.checkContinuity(ctx, conn, info, a.HasState)
}

// HasState returns Admission.HasState of the latest session, or true before the first. Any goroutine may call it.
func (s *Shared) HasState() bool {
	a := s.session.admission.Load()
	return a == nil || a.HasState
}

// LeavingKeep returns Admission.LeavingKeep of the latest session. Any goroutine may call it.
func (s *Shared) LeavingKeep() bool {
	a := s.session.admission.Load()
	return a != nil && a.LeavingKeep
}

// WhyNoState returns Admission.WhyNoState of the latest session.
func (s *Shared) WhyNoState() string {
	if a := s.session.admission.Load(); a != nil {
		return a.WhyNoState
	}
	return ""
}

func (s *Shared) shardedByAggregateID() bool {
	a := s.session.admission.Load()
	return a != nil && a.ShardedByAggregateID
}

// StreamStart describes how a streaming session begins. Only the session's goroutine may set or read it.
type StreamStart struct {
	Copying bool // with a handover, which marks its rows even with keep
	Replays bool // with rows that were polled, some of which it may publish again
}

// SetStreamStart follows Admit in a streaming session, before that publishes rows from a table.
func (s *Shared) SetStreamStart(start StreamStart) { s.session.start = start }

// Copying returns StreamStart.Copying of the session.
func (s *Shared) Copying() bool { return s.session.start.Copying }

// AllowsBackgroundRetry reports whether the session may leave work to a BackgroundRetry.
func (s *Shared) AllowsBackgroundRetry() bool {
	return s.DeadLetters.Diversion.Enabled() && !s.session.start.Replays
}
