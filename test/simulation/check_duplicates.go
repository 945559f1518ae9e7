package simulation

import (
	"slices"
	"sort"
	"time"

	"walrelay/checkpoint"
	"walrelay/outbox"
	"walrelay/test/pgfake"
)

// checkDuplicate checks a second or later copy of an event.
func (w *world) checkDuplicate(r record) {
	w.counts.Duplicates++
	w.duplicated = append(w.duplicated, r.row.EventID)
	switch {
	case w.plan.Setup.Exact && !w.allowFor(r.expected, w.forgotten(r.expected, r.copy)):
		w.violateAt(0, ExactlyOnce, "Kafka has %d copies of %v", r.copy+1, r.expected)
	case r.copy >= r.trace.produced() && !w.allowFor(r.expected, lostProducerState.when(!w.plan.Setup.Exact && w.repeatedByClient(r.expected))):
		w.violateAt(0, BoundedDuplicates, "Kafka has %d copies, more than were produced, of %v", r.copy+1, r.expected)
	}
}

// fenced applies if a former leader may have produced the event in a transaction that Kafka aborts.
func (w *world) fenced(e *expected) allowances {
	return abortedTransaction.when(w.plan.Setup.Exact && w.buffered(e))
}

// resendable returns the allowances under which a relay may produce an event that was known to be published.
func (w *world) resendable(e *expected) allowances {
	return w.fenced(e) | w.forgotten(e, 1) | w.unfenced(e)
}

// reader is what one process has read so far.
type reader struct {
	last   int              // commit index of the last event
	acked  map[int]*attempt // by commit index: the latest attempt, if Kafka acknowledged it
	resent map[string]bool  // record keys of which it has streamed an event that was already published and deleted
}

// checkRedeliveries verifies that relays do not produce events that they must know to be published.
func (w *world) checkRedeliveries(byID map[outbox.EventID]*expected) {
	readers := make(map[*process]*reader)
	streaming := true
	for _, a := range w.ledger.attempts {
		e := byID[a.event.id]
		if e == nil || e.lost {
			continue
		}

		r := readers[a.process]
		if r == nil {
			r = &reader{acked: make(map[int]*attempt), resent: make(map[string]bool)}
			readers[a.process] = r
		}
		w.checkReconnect(r, a, e)
		if a.produced.IsZero() {
			continue
		}
		if a.streamed != streaming {
			streaming = a.streamed
			w.counts.Moves++
		}
		if !a.streamed {
			w.counts.Read++
		}

		since := w.durableSince(e, a)
		key := e.destination(a.process.routing).key
		follows := afterReplayedRow.when(a.streamed && r.resent[key] && !precedes(w.confirmedSince(e), a.read))
		if a.streamed && w.plan.Setup.After == checkpoint.Delete && !e.fate.Settled.IsZero() && e.fate.Settled.Before(a.read) {
			r.resent[key] = true
		}
		if precedes(since, e.selected(a)) && !w.allowFor(e, follows|w.resendable(e)) {
			w.violateAt(a.read.Sub(w.began), BoundedDuplicates, "relay %d produces an event that PostgreSQL recorded as published at %.3fs: %v",
				a.process.n, since.Sub(bubbleStart).Seconds(), e)
		}
	}
}

// selected returns when PostgreSQL chose the row for an attempt. The result of a query can take seconds to arrive, and a
// former leader's late statement can settle the row meanwhile. The server records only each process's first query.
func (e *expected) selected(a *attempt) time.Time {
	first := slices.IndexFunc(e.trace.attempts, func(b *attempt) bool { return b.process == a.process && !b.streamed && !b.produced.IsZero() })
	query := slices.IndexFunc(e.fate.Reads, func(r pgfake.Read) bool { return r.Process == a.process.host && !r.FromWAL })
	if first < 0 || e.trace.attempts[first] != a || query < 0 || e.fate.Reads[query].At.Before(a.process.started) {
		return a.read
	}
	return e.fate.Reads[query].At
}

// precedes reports whether the first time is set, and before the second.
func precedes(first, second time.Time) bool { return !first.IsZero() && first.Before(second) }

// checkReconnect verifies that a process which goes back in the stream starts at an unacknowledged
// event, unless another relay has led meanwhile. It must resend the events after that one, to keep each key's order.
func (w *world) checkReconnect(r *reader, a *attempt, e *expected) {
	if !a.streamed && !a.produced.IsZero() {
		return
	}
	if previous := r.acked[e.at]; e.at <= r.last && previous != nil && a.streamed {
		takeover := w.history.Leaders.Between(previous.read, a.read).IncludeOtherThan(a.process.host)
		if !w.allowFor(e, afterOtherLeader.when(takeover)|w.resendable(e)) {
			w.violateAt(a.read.Sub(w.began), BoundedDuplicates, "relay %d goes back to an event that was acknowledged: %v", a.process.n, e)
		}
	}

	r.last = e.at
	if a.acked {
		r.acked[e.at] = a
	} else {
		delete(r.acked, e.at)
	}
}

// durableSince returns when PostgreSQL durably recorded e as published, by a row update or a
// confirmed LSN. After that, no relay may make an attempt like a. It returns zero if there is no
// such record.
func (w *world) durableSince(e *expected, a *attempt) time.Time {
	settled := e.fate.Settled
	if e.fate.DeadLettered && !settled.IsZero() && (e.fate.Released.IsZero() || e.fate.Released.After(settled)) {
		settled = e.fate.Released
	}
	if !a.streamed {
		return settled
	}

	for _, earlier := range e.trace.attempts {
		if earlier.acked && !earlier.streamed && !earlier.produced.After(settled) {
			return settled // the stream must skip what was published from a table
		}
	}
	return w.confirmedSince(e)
}

// confirmedSince returns when the slot had durably confirmed e, or zero.
func (w *world) confirmedSince(e *expected) time.Time {
	checkpoints := w.checkpoints
	checkpoints = checkpoints[sort.Search(len(checkpoints), func(i int) bool { return checkpoints[i].at.After(e.txn.CommitTime) }):]
	if len(e.trace.attempts) > 1 {
		for _, c := range checkpoints {
			if c.lsn >= e.txn.End {
				return c.at
			}
		}
	}
	return time.Time{}
}
