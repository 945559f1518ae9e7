package replication

import (
	"context"
	"errors"
	"io"
	"log/slog"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/jackc/pglogrepl"
	"github.com/jackc/pgx/v5/pgconn"
	"golang.org/x/sync/errgroup"

	"walrelay/checkpoint"
	"walrelay/decoder"
	"walrelay/delivery"
	"walrelay/internal/panics"
	"walrelay/outbox"
	"walrelay/postgres/leader"
	"walrelay/postgres/table"
	"walrelay/postgres/walsender"
	"walrelay/replication/slotlifecycle"
)

const (
	// windowRows limits the rows in flight. A row counts until PostgreSQL records it as published.
	// The publisher limits their memory; a row above that limit is sent alone.
	windowRows = 16384

	// deadLetterCopies is how often a dead letter is in memory while it is being written.
	deadLetterCopies = 4

	pingAfter        = 5 * time.Second        // silence after which a keepalive is requested
	pingTimeout      = time.Second            // for the reply to that request
	shutdownGrace    = 5 * time.Second        // how long a PostgreSQL shutdown is kept waiting for Kafka
	drainTimeout     = 10 * time.Second       // for events in flight, after a poison row or decoding error
	finishTimeout    = time.Second            // for a stopping session to finish its current transaction
	minReplyInterval = 100 * time.Millisecond // limits replies: a stopping server requests another after each one

	// minStatusInterval is the minimum time between status updates that confirm a new LSN. It is
	// short, because a prompt confirmation can prevent duplicates after a crash; see confirmsLazily.
	minStatusInterval = 10 * time.Millisecond

	// closeCheckInterval is how often a session that is not reading checks whether the server has
	// closed the connection. A standby can take over within a second of that.
	closeCheckInterval = 200 * time.Millisecond

	// shutdownRequests consecutive reply requests for one unconfirmed LSN indicate a server
	// shutdown. A running server has no reason to send them, because it receives regular status
	// updates.
	shutdownRequests = 5
)

// scope is what all parts of a session know. startup fills it in, and it is read-only afterwards.
type scope struct {
	source *Source
	outbox *table.Outbox // &source.Outbox
	deps   *delivery.Deps
	memory *delivery.Memory
	log    *slog.Logger

	info      table.Info
	admission delivery.Session
	origin    origin
}

// session is one attempt to stream, with its own connections, decoder and tracker. It is never
// reused after an error. Its methods run on the stream goroutine or are shared; those that precede
// the stream belong to startup, and those of the settle goroutine to settling.
type session struct {
	*scope

	// Owned by the stream goroutine.
	wire          *walsender.Stream
	assembler     *walsender.Assembler // all messages that are acted on are read through it
	decoder       *decoder.Decoder
	window        *delivery.Window // produces the rows that tracker accounts for
	backPressure  delivery.BackPressure
	txn           txn
	feedback      feedback
	backlog       backlog
	shutdown      shutdown
	retrySchedule retrySchedule
	lookup        lookup
	loggedMarked  bool // see wasSentElsewhere

	// Shared by the goroutines.
	tracker   *checkpoint.Tracker
	resume    *resumeState           // which rows of the stream are on Kafka
	overlap   *slotlifecycle.Overlap // which were polled
	approval  approval
	signals   signals
	ids       *reusedIDs // nil unless row ids are reusable
	updates   updateCheck
	probe     latencyProbe
	firstLive atomic.Uint64 // token of the first row that committed after the session began, or 0
	replaced  atomic.Bool   // a row came from a table that has been dropped or replaced
}

// origin describes the server and the slot at the start of the session.
type origin struct {
	walEnd        pglogrepl.LSN // end of the server's WAL
	serverStarted time.Time     // pg_postmaster_start_time()
	timeline      int32
	confirmed     pglogrepl.LSN // the slot's confirmed_flush_lsn
	pid           int32         // process id of this session's walsender

	protocol1Until pglogrepl.LSN // protocol.until; 0 with protocol 2
}

// txn is the transaction that is being decoded.
type txn struct {
	begin    decoder.Begin
	copied   bool            // its rows were published from the table
	position outbox.Position // of the next Insert message

	described uint32 // the relation of its last Relation message, until fillsNewPartition has examined that
	movesRows bool   // the result of fillsNewPartition
}

// shutdown is the state of a graceful end of the session.
type shutdown struct {
	idleUntil pglogrepl.LSN   // the stream has no further commit before this LSN; 0 if unknown
	requested <-chan struct{} // closed when the relay is asked to stop
	target    pglogrepl.LSN   // end of the WAL when the shutdown began
	since     time.Time       // when the shutdown or restart request was noticed, or zero
	err       error           // the session's result if the loop returns errEnded

	copyDone   bool // the relay has ended the stream
	unanswered bool // the walsender has not responded to that
}

// run runs the stream and settle goroutines until either ends. A failure of the settle goroutine
// interrupts the stream, which sends a last status update before it returns.
func (s *session) run(stopCtx, abortCtx context.Context, settler *settling) error {
	defer context.AfterFunc(abortCtx, func() {
		s.wire.Close()
		err := abortCtx.Err()
		s.signals.sqlFailure.CompareAndSwap(nil, &err)
		s.interrupt() // the stream may be waiting instead of reading
	})()
	defer context.AfterFunc(stopCtx, s.interrupt)()

	s.shutdown.requested = stopCtx.Done()
	s.lookup.ctx = abortCtx
	defer s.lookup.close()
	defer s.scheduleBackgroundRetry(stopCtx, abortCtx)()

	settleCtx, stop := context.WithCancel(abortCtx)
	var group errgroup.Group
	group.Go(func() error {
		if err := panics.Guard(settleCtx, settler.settleLoop); err != nil && settleCtx.Err() == nil {
			s.signals.sqlFailure.CompareAndSwap(nil, &err)
			s.interrupt()
		}
		return nil
	})

	err := panics.Guard(abortCtx, s.stream)
	stop()
	_ = group.Wait() // errors are reported through sqlFailure
	if err == nil && s.signals.sqlFailure.Load() == nil {
		limited, done := context.WithTimeout(abortCtx, finishTimeout)
		defer done()
		if err := settler.storeProgress(limited, settler.sql, true); err != nil { // not fatal: the slot has the position too, unless PostgreSQL crashes
			s.log.Info("could not store the final progress", "error", err)
		}
	}

	s.releaseWalsender(abortCtx, settler.sql)
	return err
}

// stopping reports whether the relay has been asked to stop.
func (s *session) stopping() bool {
	select {
	case <-s.shutdown.requested:
		return true
	default:
		return false
	}
}

func (s *session) notice(n *pgconn.Notice) {
	s.log.Warn("notice from PostgreSQL", "severity", n.Severity, "message", n.Message, "detail", n.Detail)
}

// endedSilently reports whether the connection ended without an error message, as it does when
// wal_sender_timeout expires. If the server had not read the last status update, the relay sees a
// TCP reset instead of EOF. pgx reports ErrConnClosed if an earlier call has seen either.
func endedSilently(err error) bool {
	for _, end := range []error{io.EOF, io.ErrUnexpectedEOF, syscall.ECONNRESET, syscall.EPIPE, pgconn.ErrConnClosed, errWalsender, errSilent} {
		if errors.Is(err, end) {
			return true
		}
	}
	return false
}

// Reasons for which the relay itself ends a session. The supervisor then starts a new one.
var (
	errConnectionClosed = errors.New("PostgreSQL closed the replication connection while the relay was not reading it")
	errFilterChanged    = &delivery.RestartError{Reason: delivery.ReasonSchemaChanged, Text: "the publication's row filter was changed: restarting the session"}
	errTableRenamed     = &delivery.RestartError{Reason: delivery.ReasonSchemaChanged, Text: "the table was renamed: inspecting it again"}
	errSilent           = errors.New("no message from PostgreSQL for longer than wal_sender_timeout: another relay may have taken over")
	errWalsender        = errors.New("the walsender of this relay has exited, although its connection appears open")
	errServerShutdown   = errors.New("the server is shutting down and waits for this relay to disconnect")
)

// IsServerShutdown reports whether the session ended to let PostgreSQL shut down.
func IsServerShutdown(err error) bool { return errors.Is(err, errServerShutdown) }

// Expired reports whether the session ended because the process or its connection stalled for
// longer than wal_sender_timeout.
func Expired(err error) bool { return errors.Is(err, leader.ErrExpired) || errors.Is(err, errSilent) }

// signals wake the stream goroutine from a read or a wait, and carry the reason.
type signals struct {
	interrupted atomic.Bool        // handleInterrupt must run
	wake        chan struct{}      // delivers the interrupt to waitFor
	room        *checkpoint.Waiter // a row was acknowledged or settled

	sqlFailure atomic.Pointer[error]                 // why the settle goroutine ended
	restart    atomic.Pointer[delivery.RestartError] // why the session must end gracefully, or nil
	newColumns atomic.Bool                           // the table has gained a column since the session inspected it
}

// interrupt wakes the stream goroutine. It sets the flag before the read deadline, and setDeadline
// checks the flag after setting its own deadline, so no interrupt is lost.
func (s *session) interrupt() {
	s.signals.interrupted.Store(true)
	select {
	case s.signals.wake <- struct{}{}:
	default:
	}
	s.wire.SetReadDeadline(time.Unix(1, 0))
}

// requestRestart makes the stream goroutine end the session. The settle goroutine keeps running
// meanwhile: rows left unsettled would be redelivered if the relay stopped before the next session.
func (s *session) requestRestart(why *delivery.RestartError) {
	if s.signals.restart.CompareAndSwap(nil, why) {
		s.interrupt()
	}
}
