package delivery

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"

	"github.com/jackc/pglogrepl"
	"github.com/jackc/pgx/v5"

	"walrelay/postgres/state"
	"walrelay/postgres/table"
)

// Term numbers the periods in which no other relay has led. Only within its term is a row that this process has published
// known to be the last record of its key. Memory that relies on that, and is not in Carried, must record its term.
type Term int

// Leadership relates a session to the earlier ones of its process. The zero value is ready to use.
//
// Every leader stores the name of its process in walrelay_state before it publishes. If a session finds its own name
// there, no other relay has published since. After a failover the name can be an old one, so the server is checked too.
type Leadership struct {
	carried carried
	term    Term

	// interrupted is set if a session has failed, so that PostgreSQL may have crashed since. The recovery from the crash
	// of a backend keeps the server's start time.
	interrupted bool

	serverStart string      // table.Info.ServerStart of the last session; empty before the first
	claimed     atomic.Bool // this session has found or stored the name of its process

	naming  sync.Once
	process state.Process
}

// Process returns the name of this process in walrelay_state.
func (l *Leadership) Process() state.Process {
	l.naming.Do(func() { l.process = state.NewProcess() })
	return l.process
}

// checkContinuity clears what another server or another leader has made untrue. Without walrelay_state another leader
// leaves no trace, so nothing is carried.
func (s *Shared) checkContinuity(ctx context.Context, conn *pgx.Conn, info table.Info, hasState bool) error {
	l := &s.Leadership
	first := l.serverStart == ""
	sameServer := l.serverStart == info.ServerStart
	l.serverStart = info.ServerStart
	l.claimed.Store(false)

	if !sameServer || !hasState {
		s.Leadership.carried = carried{}
	}
	if !sameServer && s.DeadLetters != nil {
		s.DeadLetters.Buffer.ForgetSettled()
	}
	if !first && (l.interrupted || !sameServer) && info.Model.ReusableIDs() && !s.Guarantee.Transactional() {
		s.EndTerm() // the server may have lost the commit of a published row, and given its id to a new one
	}

	l.interrupted = false
	if first || !hasState {
		return nil
	}

	last, err := state.For(s.Outbox).ReadLastLeader(ctx, conn)
	if err != nil {
		return err
	}
	if last.Process != l.Process() {
		s.EndTerm()
	}

	l.claimed.Store(last.Process == l.Process())
	return nil
}

// EndTerm voids what this process remembers of published rows, as if another relay had led. Exactly-once restores the
// carried rows from its checkpoint record.
func (s *Shared) EndTerm() {
	s.Leadership.term++
	s.Leadership.carried = carried{}
}

var errReplaced = errors.New("another relay has become the leader")

// Claim stores the name of this process as the last leader, with the result of storedFrom as its state.LastLeader.StoredFrom.
// It must precede the first row that a session publishes. Any goroutine of the session may call it.
//
// conn need not hold the advisory lock, so the session may have been replaced without knowing. If it then stored its name
// again, its next session would not notice the other leader. A session therefore replaces another name at most once.
func (s *Shared) Claim(ctx context.Context, conn *pgx.Conn, tableOID uint32, storedFrom func(last state.LastLeader) pglogrepl.LSN) error {
	l := &s.Leadership
	t := state.For(s.Outbox)
	last, err := t.ReadLastLeader(ctx, conn)
	if err != nil {
		return err
	}
	if last.Process != l.Process() && l.claimed.Load() {
		return errReplaced
	}

	if err := t.ReplaceLastLeader(ctx, conn, tableOID, last, state.LastLeader{Process: l.Process(), StoredFrom: storedFrom(last)}); err != nil {
		return err
	}

	l.claimed.Store(true)
	return nil
}

// Term returns the current term.
func (l *Leadership) Term() Term { return l.term }

// Interrupt records that a session has failed, so that PostgreSQL may have crashed since.
func (l *Leadership) Interrupt() { l.interrupted = true }
