package sink

import "time"

// A receipt is what a transaction keeps of a record, to report its result after the commit. The
// entry is reused as soon as the broker has the record, so a transaction can exceed the buffer.
type receipt struct {
	lane       *Lane
	acker      Acker
	token      uint64
	topic      *topic
	producedAt time.Time
	slot       uint8
}

func (e *Entry) receipt() receipt {
	return receipt{e.lane, e.acker, e.token, e.topic, e.producedAt, e.slot}
}

// A failedRecord has an error of its own, as opposed to that of its transaction.
type failedRecord struct {
	topic *topic
	err   error
}

// onProducedInTransaction is the exactly-once promise. The Acker is called later, by reportAll.
func (e *Entry) onProducedInTransaction(ts *transactions, err error) {
	if err != nil {
		err = ts.p.cfg.wrapCodecError(e.wrapTimestampError(err))
		ts.mu.Lock()
		ts.mu.failed = append(ts.mu.failed, failedRecord{e.topic, err})
		ts.mu.Unlock()
	}

	ts.clientBytes.Add(-e.charged)
	ts.p.pool.put(e)
	notify(ts.p.wake) // FreeBytes has risen
	ts.onResult(err)
}

// reportAll reports the outcome of the transaction to the Ackers of its records. A failure counts
// against a topic only if one of its records was rejected.
func (ts *transactions) reportAll(err error) {
	p := ts.p
	for _, e := range ts.unsent {
		p.pool.put(e)
	}

	clear(ts.unsent)
	ts.mu.Lock()
	failed := ts.mu.failed
	ts.mu.failed = nil
	ts.mu.Unlock()

	for _, f := range failed {
		p.recordFailure(f.topic, f.err)
	}
	if err != nil {
		p.metrics.failed[Session].Add(int64(max(0, len(ts.open)-len(failed))))
	}

	for _, r := range ts.open {
		if err == nil {
			p.recordSuccess(r.topic, r.producedAt)
		}
		p.report(r, err)
	}

	clear(ts.open)
	ts.open = ts.open[:0]
	ts.unsent = ts.unsent[:0]
	ts.size = 0
}
