package sink

import "time"

// A receipt is what a transaction keeps of a record, to report its result after the commit. The
// entry is reused as soon as the broker has the record, so a transaction can exceed the buffer.
type receipt struct {
	lane       *Lane // nil unless the producer is shared
	acker      Acker
	token      uint64
	topic      *topic
	producedAt time.Time
	slot       uint8 // the ageTracker slot that counts this record
}

// A failedRecord has an error of its own, as opposed to that of its transaction.
type failedRecord struct {
	topic *topic
	err   error
}

// onProducedInTransaction is the exactly-once promise. The Acker is called later, by reportAll.
func (e *Entry) onProducedInTransaction(txs *transactions, err error) {
	if err != nil {
		err = e.explain(err)
		txs.mu.Lock()
		txs.mu.failed = append(txs.mu.failed, failedRecord{e.topic, err})
		txs.mu.Unlock()
	}

	txs.clientBytes.Add(-e.charged)
	txs.p.pool.put(e)
	notify(txs.p.wake) // FreeBytes has risen
	txs.onResult(err)
}

// reportAll reports the outcome of the transaction to the Ackers of its records. A failure counts
// against a topic only if one of its records was rejected.
func (txs *transactions) reportAll(err error) {
	p := txs.p
	for _, e := range txs.unsent {
		p.pool.put(e)
	}

	clear(txs.unsent)
	txs.mu.Lock()
	failed := txs.mu.failed
	txs.mu.failed = nil
	txs.mu.Unlock()

	for _, f := range failed {
		p.recordFailure(f.topic, f.err)
	}
	if err != nil {
		p.metrics.failed[Session].Add(int64(max(0, len(txs.open)-len(failed))))
	}

	for _, r := range txs.open {
		if err == nil {
			p.recordSuccess(r.topic, time.Since(r.producedAt))
		}
		p.report(r, err)
	}

	clear(txs.open)
	txs.open = txs.open[:0]
	txs.unsent = txs.unsent[:0]
	txs.size = 0
}
