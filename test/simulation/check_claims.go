package simulation

import (
	"slices"

	"walrelay/outbox"
	"walrelay/test/pgfake"
)

// checkClaims verifies what the relays have reported through delivery.Trace, on which other checks rely: PostgreSQL has sent
// each event to the process by the reported route, and a read_committed consumer sees each acknowledged record.
func (w *world) checkClaims(byID map[outbox.EventID]*expected) {
	for _, e := range byID {
		for _, a := range e.trace.attempts {
			if !slices.ContainsFunc(e.fate.Reads, a.follows) {
				w.violateAt(a.read.Sub(w.began), Faithful, "relay %d reports a read (from the WAL: %v) that PostgreSQL has not served: %v",
					a.process.n, a.fromWAL, e)
			}
			if a.acked && !a.consumed {
				w.violateAt(0, pgfake.NoEarlyAck, "relay %d takes a record for published that no consumer sees: %v", a.process.n, e)
			}
		}
	}
}

// follows reports whether the attempt can have its event from the read.
func (a *attempt) follows(r pgfake.Read) bool {
	return r.Process == a.process.host && r.FromWAL == a.fromWAL && !r.At.After(a.read)
}
