package replication

import (
	"github.com/jackc/pglogrepl"

	"walrelay/internal/store/slot"
)

// Behind returns the bytes of WAL between position and current, or 0 if position is unknown.
//
// Deprecated: relay.Status reports the lag of the slot.
func Behind(current, position pglogrepl.LSN) uint64 { return slot.Lag(current, position) }

// WantsTable is the former name of NeedsPolling.
//
// Deprecated: use NeedsPolling.
func WantsTable(err error) bool { return NeedsPolling(err) }

// Leaving is the former name of IsServerShutdown.
//
// Deprecated: use IsServerShutdown.
func Leaving(err error) bool { return IsServerShutdown(err) }
