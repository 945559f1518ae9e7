package replication

import (
	"log/slog"
	"time"

	"github.com/jackc/pglogrepl"

	"walrelay/checkpoint"
	"walrelay/internal/store/state"
	"walrelay/outbox"
)

// lastStream is what the last session that streamed knew when it ended.
type lastStream struct {
	streamed bool // there was such a session, so a missing slot is an error

	tracker         *checkpoint.Tracker  // nil once the table has been polled
	serverStarted   time.Time            // identifies the server to which the positions refer
	settled         pglogrepl.LSN        // all rows before it are settled
	published       outbox.Position      // all rows before it are on Kafka
	list            []checkpoint.Pending // published rows that the stream did not reach, in stream order
	inheritedLocked bool                 // it started with published rows that were locked
	record          state.SlotRecord     // used if walrelay_state is unavailable
}

// nextSession is the work that is left to later sessions.
type nextSession struct {
	missed      []string                // ids of pending rows that the stream never delivered
	undecodable *undecodable            // WAL to skip
	discarded   map[checkpoint.Row]bool // events to skip
	sweep       sweepPosition
}

// slotSetup is the progress of creating the slot and the publication, which can span sessions.
type slotSetup struct {
	skipExisting bool          // do not publish rows that predate a new slot
	creating     bool          // a new slot may exist that was not checked for existing rows
	prepared     pglogrepl.LSN // the slot's confirmed LSN after Prepare, or 0
	publishedAt  pglogrepl.LSN // an LSN from which the publication is known to include the table
}

// recordSession saves the resume state of a session that has ended with err.
func (s *Source) recordSession(x *session, err error) {
	settled := x.tracker.Confirmable()
	switch {
	case settled > s.last.settled || s.last.tracker == nil:
		s.timeout = senderTimeout{value: minSenderTimeout}
	case endedSilently(err):
		s.timeout.expired(s.Shared.Log)
	}
	s.Shared.Settled.LSN = settled
	published, _ := x.tracker.PublishedPosition()
	s.last = lastStream{
		streamed:        true,
		tracker:         x.tracker,
		serverStarted:   x.origin.serverStarted,
		settled:         settled,
		published:       later(x.resume.published, published),
		list:            x.resume.remaining(),
		inheritedLocked: len(x.resume.record.Unsettled) > 0,
		record:          x.record,
	}
}

// senderTimeout is the wal_sender_timeout of the sessions. PostgreSQL 14 and 15 send no keepalives
// while they decode a large transaction on other tables. With a fixed timeout, every session would
// fail at that transaction.
type senderTimeout struct {
	value    time.Duration
	expiries int // consecutive sessions that timed out without progress
}

// expired doubles the timeout at every second call.
func (t *senderTimeout) expired(log *slog.Logger) {
	t.expiries++
	if t.expiries >= 2 && t.value < maxSenderTimeout {
		t.expiries, t.value = 0, min(2*t.value, maxSenderTimeout)
		log.Info("two sessions were disconnected without progress: raising wal_sender_timeout", "wal_sender_timeout", t.value)
	}
}
