package monitor

import (
	"time"

	"github.com/jackc/pglogrepl"
	"github.com/prometheus/client_golang/prometheus"

	"walrelay/checkpoint"
	"walrelay/delivery"
	"walrelay/postgres"
	"walrelay/postgres/deadletter"
	"walrelay/postgres/slot"
	"walrelay/postgres/state"
	"walrelay/postgres/table"
	"walrelay/replication/reconcile"
	"walrelay/sink"
	"walrelay/sink/topicdelay"
)

// Progress is the part of a Snapshot that is cheap enough to read ten times a second.
type Progress struct {
	Leader    bool      // this relay is streaming or polling
	Since     time.Time // start of the current Snapshot.Phase; changes with each database session
	Received  float64   // rows read and produced by this process
	Settled   float64   // rows marked or deleted by this process
	Ignored   float64   // new rows that this process has found not to be pending
	Published int64     // events acknowledged to this process
	Counts    delivery.Counts
	Paused    bool // an operator has paused the whole relay
	Drained   bool // a pooled table had no pending row at its last poll, and no other poll is due

	LastContact     time.Time     // when PostgreSQL last answered a session; zero if it never has
	ContactInterval time.Duration // how often the current session expects an answer; 0 if it expects none

	// SessionError is why the last session ended, or nil if a later one made progress.
	SessionError *Failure
}

// Snapshot is the in-memory state of a relay. Taking one does no I/O.
type Snapshot struct {
	Progress Progress

	Mode        string
	ModeReason  string
	Fallback    *postgres.ModeError // why the relay polls instead of streaming, or nil
	Poll        *Poll               // nil in WAL mode
	Phase       string
	Standby     bool
	Switching   bool       // the mode has just changed, and the new session may not have started
	PausedSince *time.Time // nil unless the whole relay is paused
	UnpausedAt  *time.Time // when a session last found no pause; nil if none has
	DownSince   *time.Time // see Status.DownSince
	LastMessage time.Time  // when the last message from PostgreSQL arrived
	SourceErr   error      // why streaming or polling is not ready, or nil

	Table      *table.Info // as the polling session found it; nil without one
	Slot       SlotState   // as last seen by a streaming session
	SettledLSN pglogrepl.LSN
	Received   Received
	WALOnly    bool           // the table does not show every event that waits; see slotlifecycle.Deletes.WALOnly
	Gap        *state.Gap     // the last range of undelivered WAL that this process detected
	OldestRow  checkpoint.Row // first unacknowledged row of the stream; zero if none

	DeadLetters   int
	BlockedKeys   int
	KeyLimit      deadletter.KeyLimit
	Unwritten     int     // dead letters that are not in their table yet
	Unpublishable float64 // rows rejected since the start

	RetentionErr error               // why the last retention round failed, or nil
	LockedRow    *delivery.LockedRow // nil if there is none
	KeptRows     *reconcile.KeptRows // nil unless this relay is marking the rows that keep has published

	KafkaErr          error     // why Kafka is unreachable
	KafkaSince        time.Time // since when it has been reachable; zero if it is not
	LastAck           time.Time // of Kafka; the monitor sets it
	ThrottledSince    time.Time // zero unless Kafka is enforcing a quota
	OldestInFlight    time.Duration
	OldestQueued      time.Duration     // of the records that wait for their topic; a pooled table counts them as in flight
	Rejections        map[string]uint64 // failed produce attempts by reason
	LastRejection     sink.Refusal
	UnavailableTopics map[string]int // queued records by topic
	Topics            []string       // at most MaxTopics
	TopicCount        int

	Delays         []topicdelay.Delay
	CanPauseTopics bool // the relay can store the rows of a paused topic

	// Latency histograms. CommitToAck is nil with RELAY_MODE=polling.
	PollQuery, ProduceToAck, CommitToAck prometheus.Metric
}

// Received is how far a streaming leader had read the WAL at some time.
type Received struct {
	LSN pglogrepl.LSN
	At  time.Time
}

// MaxTopics limits the topics that a Status lists.
const MaxTopics = 50

func (s *Snapshot) streaming() bool { return s.Progress.Leader && s.Poll == nil }

// sessionErrorLasts reports whether there is a session error, and no session has worked since.
func (s *Snapshot) sessionErrorLasts() bool {
	workedUntil := lastOf(s.LastMessage, s.Progress.LastContact)
	if s.DownSince != nil {
		workedUntil = *s.DownSince
	}
	return s.Progress.SessionError != nil && !s.Progress.SessionError.At.Before(workedUntil)
}

// oldestRecord returns the age of the oldest unacknowledged record, whether it was sent or is queued.
func (s *Snapshot) oldestRecord() time.Duration { return max(s.OldestInFlight, s.OldestQueued) }

// present removes what a standby remembers from its time as the leader.
func (s Snapshot) present() Snapshot {
	if !s.Standby {
		return s
	}

	if s.Fallback != nil { // the leader may be streaming by now
		s.Fallback = nil
		s.ModeReason = "another relay is the leader"
		s.Poll = &Poll{Interval: s.Poll.Interval}
	}

	s.Progress.Counts = delivery.Counts{}
	s.Slot = SlotState{}
	s.SettledLSN = 0
	s.WALOnly = false
	s.DeadLetters = 0
	s.BlockedKeys = 0
	s.Unwritten = 0
	s.RetentionErr = nil
	s.LockedRow = nil

	if !s.restartsForTopic() { // otherwise the replicas take turns
		s.Delays = nil
	}

	s.ThrottledSince = time.Time{}
	s.OldestInFlight = 0
	s.OldestQueued = 0
	s.UnavailableTopics = nil
	return s
}

// SlotState is one reading of the replication slot.
type SlotState struct {
	slot.Status
	OverLimit string // why the slot retains too much WAL; empty if it does not
}

func (s *SlotState) lag() uint64      { return slot.Lag(s.Current, s.ConfirmedFlush) }
func (s *SlotState) retained() uint64 { return slot.Lag(s.Current, s.Restart) }
