package simulation

import "slices"

// checkOrder verifies that the first copies of one key's events are in commit order.
func (w *world) checkOrder(records []record) {
	var seen []record // in commit order
	for _, r := range records {
		if r.copy > 0 {
			continue
		}
		i, _ := slices.BinarySearchFunc(seen, r, byCommit)
		overtook := slices.IndexFunc(seen[i:], func(newer record) bool { return w.ordered(r, newer, newer.attempt.process) })
		if overtook >= 0 && !w.excepted(r.expected, w.missed(r.expected)) {
			w.violateAt(0, Ordered, "%v\n  was overtaken by %v", r.expected, seen[i+overtook].expected)
		}
		seen = slices.Insert(seen, i, r)
	}
}

// checkNewest verifies that duplicates do not leave a key on an older event. If the last record is
// a first copy, checkOrder has already compared it with all others.
func (w *world) checkNewest(records []record) {
	last := records[len(records)-1]
	if last.copy == 0 {
		return
	}
	own := slices.Concat(w.missed(last.expected), w.forgotten(last.expected, 1))
	for _, r := range records {
		if r.at <= last.at || r.copy < r.records-1 || !w.ordered(last, r, r.attempt.process) || !w.ordered(last, r, last.attempt.process) {
			continue
		}
		irrecoverable := Missed.when(w.walOnly(r.expected) && w.missed(r.expected) != nil)
		if !w.excepted(last.expected, own, irrecoverable, w.unfencedLast(last, r)) {
			w.violateAt(0, Newest, "a key ends on %v\n  which is older than %v", last.expected, r.expected)
			return
		}
	}
}

// ordered reports whether the settings of a process ask it to keep two events in order: they have
// the same destination, and RELAY_POISON_SCOPE=row does not apply to the older one. A table gives only
// the order of row ids, which is commit order if the second writer starts after the first is visible.
func (w *world) ordered(older, newer record, p *process) bool {
	concurrent := older.txn != newer.txn && !newer.txn.Began.After(older.txn.Visible)
	// A poison row counts even if the process ended before it could write the dead letter.
	setAside := w.setAside[older.row.EventID] || w.poison[older.row.EventID] && p.deadLetters()
	if concurrent && !newer.attempt.streamed || !p.settings.blocksKeys() && setAside {
		return false
	}
	return p.sameDestination(older, newer) && !w.deadLetteredApart(older, newer)
}

func (p *process) sameDestination(a, b record) bool {
	return a.destination(p.routing) == b.destination(p.routing)
}

// destination caches its results, because checkOrder can compare an event with thousands of others.
func (e *expected) destination(r *routing) destination {
	d, known := e.destinations[r]
	if !known {
		d = r.destination(&e.row)
		if e.destinations == nil {
			e.destinations = make(map[*routing]destination)
		}
		e.destinations[r] = d
	}
	return d
}

// deadLetteredApart reports whether newer can have left the outbox as a dead letter under earlier
// settings, which gave older another destination. Later settings that merge the two cannot order them.
func (w *world) deadLetteredApart(older, newer record) bool {
	waited := interval{newer.txn.CommitTime, newer.attempt.read}
	return newer.fate.DeadLettered && slices.ContainsFunc(w.exited, func(p *process) bool {
		return waited.overlaps(interval{p.started, p.ended}) && !p.sameDestination(older, newer)
	})
}

func byCommit(a, b record) int { return a.at - b.at }
