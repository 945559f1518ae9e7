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
		reason := none
		for _, newer := range seen[i:] {
			if !w.ordered(r, newer, newer.attempt.process) {
				continue
			}
			reason = w.orderExemption(r, newer)
			if reason == none {
				w.violateAt(0, Ordered, "%v\n  was overtaken by %v", r.expected, newer.expected)
				break
			}
		}
		w.exempt(reason)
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
	reason := none
	for _, r := range records {
		if r.at <= last.at || r.copy < r.records-1 || !w.ordered(last, r, r.attempt.process) || !w.ordered(last, r, last.attempt.process) {
			continue
		}
		reason = w.staleKeyExemption(last, r)
		if reason == none {
			w.violateAt(0, Newest, "a key ends on %v\n  which is older than %v", last.expected, r.expected)
			return
		}
	}
	w.exempt(reason)
}

// ordered reports whether the settings of a process ask it to keep two events in order: they have
// the same destination, and RELAY_POISON_SCOPE=row does not apply to the older one.
func (w *world) ordered(older, newer record, p *process) bool {
	if !p.settings.blocksKeys() && w.setAside[older.row.EventID] {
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
