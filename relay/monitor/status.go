package monitor

import (
	"time"

	"walrelay/postgres/deadletter"
)

// Status is the state of a relay, as served by the status page and walrelay status --json.
type Status struct {
	Now           time.Time  `json:"now,omitzero"`    // by the relay's clock; see Clock
	Shard         string     `json:"shard,omitempty"` // such as "2/4"; empty without shards
	Mode          string     `json:"mode"`
	Why           string     `json:"mode_because"`
	Phase         string     `json:"phase"`
	Since         time.Time  `json:"since"`                // of the phase, which each attempt to connect starts anew
	DownSince     *time.Time `json:"down_since,omitempty"` // since when the relay has had no session, or a Silent one; otherwise nil
	Ready         bool       `json:"ready"`
	Reason        string     `json:"reason,omitempty"`
	*Slot                    // nil if there is no slot
	*Poll                    // nil in WAL mode
	InFlight      int        `json:"in_flight"`
	InFlightBytes int64      `json:"in_flight_bytes"`
	Unsettled     int        `json:"unsettled"`
	LastMessage   time.Time  `json:"last_message"`

	LastContact time.Time `json:"last_contact,omitzero"` // when PostgreSQL last answered on any connection
	Silent      bool      `json:"silent,omitempty"`      // PostgreSQL does not answer, although the session has not ended yet
	CatchingUp  bool      `json:"catching_up,omitempty"` // a backlog shrinks, or publishing has only just resumed
	Outdated    bool      `json:"outdated,omitempty"`    // the figures as of Backlog.Counted should have been renewed by now

	Flow
	Backlog
	ToDo    []ToDo   `json:"to_do"`
	Last    *Failure `json:"last_error"`
	Gap     *Gap     `json:"last_gap,omitempty"`
	History History  `json:"history"`
}

// Clock returns the time from which to measure the age of the other times. It is the reader's own time
// only if no running relay has reported the status.
func (s *Status) Clock() time.Time {
	if s.Now.IsZero() {
		return time.Now()
	}
	return s.Now
}

// Slot is the state of the replication slot.
type Slot struct {
	Slot          string `json:"slot"`
	Current       string `json:"current_lsn"` // the server's WAL write position
	Confirmed     string `json:"confirmed_flush_lsn"`
	Settled       string `json:"settled_lsn"` // all earlier events are published and marked
	LagBytes      uint64 `json:"slot_lag_bytes"`
	RetainedBytes uint64 `json:"slot_retained_bytes"`
	WALStatus     string `json:"wal_status"`
	SafeWALSize   int64  `json:"safe_wal_size"` // bytes until the slot is lost; -1: no limit

	// LagSeconds is the age of the oldest WAL that the slot has not confirmed. It is nil if it is
	// unknown, or if no relay streams from the slot and the table shows every event that waits.
	LagSeconds *float64 `json:"slot_lag_seconds,omitempty"`

	// BytesUntilDrop is how much more WAL the slot may retain before a lagging relay drops it. It is
	// nil unless RELAY_MODE is auto, a relay is running and there is a limit.
	BytesUntilDrop *int64 `json:"slot_bytes_until_drop,omitempty"`
}

// Poll describes polling mode.
type Poll struct {
	Because  string `json:"polling_because,omitempty"` // why the relay is not streaming
	Interval string `json:"polling_interval"`
	Notified bool   `json:"woken_by_notify"`
	Woken    bool   `json:"woken_by_wal,omitempty"` // the slot of a pool announces new rows
}

// Flow describes the throughput of this process.
type Flow struct {
	Table     string    `json:"table"`
	Topics    []string  `json:"topics"` // at most MaxTopics
	AllTopics int       `json:"topics_known"`
	Published int64     `json:"published"`         // events, since the start
	Rate      *float64  `json:"events_per_second"` // over the last 5 s; nil if unknown
	Latency   []Latency `json:"latency"`
}

// Backlog describes the backlog. It comes from PostgreSQL and does not require a running relay.
type Backlog struct {
	Counted     *time.Time        `json:"counted_at"`     // nil if the other fields are unknown
	Pending     *int64            `json:"pending"`        // unacknowledged rows; nil if unknown
	Oldest      *float64          `json:"oldest_seconds"` // since the commit of the oldest one; can be known without Pending
	HasLeader   *bool             `json:"led"`            // some relay holds the advisory lock
	DeadLetters []DeadLetterCount `json:"set_aside"`

	Paused       *time.Time `json:"paused_since"` // nil unless the whole relay is paused
	PausedTopics []string   `json:"paused_topics"`
}

// Failure is an error from which the relay may since have recovered.
type Failure struct {
	Reason string    `json:"reason"`
	Text   string    `json:"text"`
	At     time.Time `json:"at"`
	Server string    `json:"server,omitempty"` // empty if the error is the relay's own
	Over   bool      `json:"over"`             // the relay has recovered
}

// The values of Failure.Server.
const (
	PostgreSQL     = "PostgreSQL"
	Kafka          = "Kafka"
	schemaRegistry = "the schema registry"
)

// Describe returns the text after when, the server, and whether the error is over.
func (f *Failure) Describe(when string) string {
	if f.Server != "" {
		when += ", from " + f.Server
	}
	if f.Over {
		when += ", now over"
	}
	return when + ": " + f.Text
}

// ToDo is a condition that needs an operator, with the command that resolves it.
type ToDo struct {
	Text    string `json:"text"`
	Command string `json:"command"`
}

// DeadLetterCount counts the dead letters that share a reason and a code.
type DeadLetterCount = deadletter.ReasonCount

// Gap is a range of WAL that the stream did not deliver.
type Gap struct {
	Cause string    `json:"cause"`
	From  string    `json:"from_lsn"` // 0/0 if unknown
	To    string    `json:"to_lsn"`   // may still change while Open is true
	At    time.Time `json:"detected_at"`
	Open  bool      `json:"open"` // streaming has not resumed

	// Recovery is "table" if pending rows are published from the table, and "incomplete" if events
	// are likely to be missing nevertheless.
	Recovery string `json:"recovery"`
}
