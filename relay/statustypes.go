package relay

import "walrelay/relay/monitor"

// Status is the state of a relay, as served by the status page and walrelay status --json.
type Status = monitor.Status

// The parts of a [Status].
type (
	Aside   = monitor.Aside
	Failure = monitor.Failure
	Flow    = monitor.Flow
	Gap     = monitor.Gap
	History = monitor.History
	Latency = monitor.Latency
	Poll    = monitor.Poll
	Slot    = monitor.Slot
	ToDo    = monitor.ToDo
	Waits   = monitor.Waits
)
