package delivery

import (
	"context"
	"errors"
	"sync/atomic"

	"github.com/jackc/pglogrepl"
	"github.com/jackc/pgx/v5"

	"walrelay/postgres/state"
	"walrelay/postgres/table"
)

// Term numbers the periods in which no other relay has led. Only within its term is a row that this process has published
// known to be the last record of its key. Memory that relies on that, and is not in Carried, must record its term.
type Term int

// Leadership relates a session to the earlier ones of its process.
//
// Every leader stores the name of its process in walrelay_state before it publishes. If a session finds its own name
// there, no other relay has published since. After a failover the name can be an old one, so the server is checked too.
type Leadership struct {
	outbox    *table.Outbox
	guarantee Guarantee
	process   state.Process

	carried *Carried
	term    Term

	// interrupted is set if a session has failed, so that PostgreSQL may have crashed since. The recovery from the crash
	// of a backend keeps the server's start time.
	interrupted bool

	serverStart string      // table.Info.ServerStart of the last session; empty before the first
	claimed     atomic.Bool // this session has found or stored the name of its process
}

// Process returns the name of this process in walrelay_state.
func (l *Leadership) Process() state.Process { return l.process }

// isSameServer reports whether the last session was admitted on this server.
func (l *Leadership) isSameServer(info table.Info) bool { return l.serverStart == info.ServerStart }

// checkContinuity clears what another server or another leader has made untrue. Without walrelay_state another leader
// leaves no trace, so nothing is carried.
func (l *Leadership) checkContinuity(ctx context.Context, conn *pgx.Conn, info table.Info, a Admission) error {
	first := l.serverStart == ""
	sameServer := l.isSameServer(info)
	l.serverStart = info.ServerStart
	l.claimed.Store(false)

	if !sameServer || !a.HasState {
		*l.carried = Carried{}
	}
	if !first && (l.interrupted || !sameServer) && info.Model.ReusableIDs() && !l.guarantee.Transactional() {
		l.EndTerm() // the server may have lost the commit of a published row, and given its id to a new one
	}

	l.interrupted = false
	if first || !a.HasState {
		return nil
	}

	last, err := state.LastLeaderOf(l.outbox).Read(ctx, conn)
	if err != nil {
		return err
	}
	if last.Process != l.process {
		l.EndTerm()
	}

	l.claimed.Store(last.Process == l.process)
	return nil
}

// EndTerm voids what this process remembers of published rows, as if another relay had led. Exactly-once restores the
// carried rows from its checkpoint record.
func (l *Leadership) EndTerm() {
	l.term++
	*l.carried = Carried{}
}

var errReplaced = errors.New("another relay has become the leader")

// Claim stores the name of this process as the last leader, with the result of storedFrom as its state.LastLeader.StoredFrom.
// It must precede the first row that a session publishes. Any goroutine of the session may call it.
//
// conn need not hold the advisory lock, so the session may have been replaced without knowing. If it then stored its name
// again, its next session would not notice the other leader. A session therefore replaces another name at most once.
func (l *Leadership) Claim(ctx context.Context, conn *pgx.Conn, tableOID uint32, storedFrom func(last state.LastLeader) pglogrepl.LSN) error {
	last, err := state.LastLeaderOf(l.outbox).Read(ctx, conn)
	if err != nil {
		return err
	}
	if last.Process != l.process && l.claimed.Load() {
		return errReplaced
	}

	if err := state.LastLeaderOf(l.outbox).Replace(ctx, conn, tableOID, last, state.LastLeader{Process: l.process, StoredFrom: storedFrom(last)}); err != nil {
		return err
	}

	l.claimed.Store(true)
	return nil
}

// Term returns the current term.
func (l *Leadership) Term() Term { return l.term }

// Interrupt records that a session has failed, so that PostgreSQL may have crashed since.
func (l *Leadership) Interrupt() { l.interrupted = true }
