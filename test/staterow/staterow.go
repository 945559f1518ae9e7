// Package staterow names the values of walrelay_state.shard for the SQL of tests; see docs/development/state.md.
// It does not use the product's constants, so that a change to a stored value fails the tests.
package staterow

// The kinds of record.
const (
	Progress   = "-1"
	Phase      = "0"
	SlotRecord = "65536"
	Gap        = "65537"
	Settings   = "65793"
	Messages   = "65794"
	Ignored    = "66048"
	Trial      = "66304"
	Habit      = "66560"
	FirstSpare = "69632"

	// Snapshot is followed by the chunks of its list of rows.
	Snapshot    = "131072"
	FirstChunk  = "131073"
	SecondChunk = "131074"
)
