package relay

import (
	"time"

	"walrelay/internal/engine/monitor"
)

// These types are not aliases of the internal ones, so that apidiff checks their fields.

// Status is the state of a relay, as served by the status page and walrelay status --json.
type Status struct {
	Shard         string    `json:"shard,omitempty"` // such as "2/4"; empty without shards
	Mode          string    `json:"mode"`
	Why           string    `json:"mode_because"`
	Phase         string    `json:"phase"`
	Since         time.Time `json:"since"`
	Ready         bool      `json:"ready"`
	Reason        string    `json:"reason,omitempty"`
	*Slot                   // nil if there is no slot
	*Poll                   // nil in WAL mode
	InFlight      int       `json:"in_flight"`
	InFlightBytes int64     `json:"in_flight_bytes"`
	Unsettled     int       `json:"unsettled"`
	Heard         time.Time `json:"last_message"`

	Flow
	Waits
	ToDo    []ToDo   `json:"to_do"`
	Last    *Failure `json:"last_error"`
	Gap     *Gap     `json:"last_gap,omitempty"`
	History History  `json:"history"`
}

// Flow describes the throughput of this process.
type Flow struct {
	Table     string    `json:"table"`
	Topics    []string  `json:"topics"` // at most 50
	AllTopics int       `json:"topics_known"`
	Published int64     `json:"published"`         // events, since the start
	Rate      *float64  `json:"events_per_second"` // over the last 5 s; nil if unknown
	Latency   []Latency `json:"latency"`
}

// Waits describes the backlog. It comes from PostgreSQL and does not require a running relay.
type Waits struct {
	Counted *time.Time `json:"counted_at"` // nil if the other fields are unknown
	Pending *int64     `json:"pending"`    // unacknowledged rows; nil if unknown
	Oldest  *float64   `json:"oldest_seconds"`
	Led     *bool      `json:"led"` // some relay holds the advisory lock
	Aside   []Aside    `json:"set_aside"`

	Paused       *time.Time `json:"paused_since"` // nil unless the whole relay is paused
	PausedTopics []string   `json:"paused_topics"`
}

// Slot is the state of the replication slot.
type Slot monitor.Slot

// Poll describes polling mode.
type Poll monitor.Poll

// Aside counts the dead letters that share a reason and a code.
type Aside monitor.Aside

// ToDo is a condition that needs an operator, with the command that resolves it.
type ToDo monitor.ToDo

// Failure is an error from which the relay may since have recovered.
type Failure monitor.Failure

// Gap is a range of WAL that the stream did not deliver.
type Gap monitor.Gap

// History holds the time series of the status page, oldest value first. Unknown values are nil.
type History monitor.History

// Latency holds the quantiles of one stage over the last minute, in milliseconds.
type Latency monitor.Latency

func publicStatus(s monitor.Status) Status {
	return Status{
		Mode: s.Mode, Why: s.Why, Phase: s.Phase, Since: s.Since, Ready: s.Ready, Reason: s.Reason,
		InFlight: s.InFlight, InFlightBytes: s.InFlightBytes, Unsettled: s.Unsettled, Heard: s.Heard,
		Slot: (*Slot)(s.Slot), Poll: (*Poll)(s.Poll), Last: (*Failure)(s.Last), Gap: (*Gap)(s.Gap),
		History: History(s.History), ToDo: convert(s.ToDo, func(t monitor.ToDo) ToDo { return ToDo(t) }),
		Flow: Flow{
			Table: s.Table, Topics: s.Topics, AllTopics: s.AllTopics, Published: s.Published, Rate: s.Rate,
			Latency: convert(s.Latency, func(l monitor.Latency) Latency { return Latency(l) }),
		},
		Waits: Waits{
			Counted: s.Counted, Pending: s.Pending, Oldest: s.Oldest, Led: s.Led, Paused: s.Paused, PausedTopics: s.PausedTopics,
			Aside: convert(s.Aside, func(a monitor.Aside) Aside { return Aside(a) }),
		},
	}
}

// convert maps a slice. It preserves nil, which JSON distinguishes from empty.
func convert[From, To any](from []From, f func(From) To) []To {
	if from == nil {
		return nil
	}
	to := make([]To, len(from))
	for i, v := range from {
		to[i] = f(v)
	}
	return to
}
