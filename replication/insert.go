package replication

import (
	"errors"
	"time"

	"walrelay/checkpoint"
	"walrelay/decoder"
	"walrelay/delivery"
	"walrelay/outbox"
	"walrelay/postgres/settle"
)

// streamedRow is the content of one Insert message.
type streamedRow struct {
	event *outbox.Event     // nil for a row of another table
	fault *decoder.RowError // why event is incomplete, or nil
	at    outbox.Position
	id    checkpoint.Row

	compared bool // with the table, so a sample would show nothing new
}

func (r *streamedRow) isNoEvent() bool {
	return r.fault == nil && (r.event == nil || r.event.Published)
}

// inputs is what is known about a streamed row.
type inputs struct {
	settled   bool // it is before the position up to which earlier sessions settled all rows
	noEvent   bool // it belongs to another table, or was inserted as published
	polled    bool // polling or an earlier publisher has published and settled it
	published bool // it is on Kafka, or has a dead letter
	discarded bool // an operator has discarded it by marking its row
	deletes   bool // settling it would delete it

	blocked    settle.DeadLetterReason // why it must wait in the dead-letter table, or empty
	unstorable bool                    // it is undecodable, and cannot wait there, so publish rejects it
}

// decision is what the stream does with a row.
type decision uint8

const (
	skipRow   decision = iota
	settleRow          // it needs no publishing, but may not be settled yet
	blockRow           // dead-letter it, because its key is blocked or its topic paused
	publishRow
)

func decide(f inputs) decision {
	switch {
	case f.settled, f.noEvent, f.polled:
		return skipRow
	case f.discarded && f.deletes:
		// If the slot replays the event to another process, its row is the only evidence that it
		// was discarded.
		return skipRow
	case f.published, f.discarded:
		return settleRow
	case f.blocked != "" && !f.unstorable:
		return blockRow
	}
	return publishRow
}

// insert handles one Insert message. It identifies the row, decides what to do, acts on that, and
// records the row in the tracker, which holds back the confirmed LSN until the row is settled.
func (s *session) insert(ev *outbox.Event, fault *decoder.RowError) error {
	if !s.tracker.InTransaction() {
		return errors.New("replication protocol error: insert outside a transaction")
	}

	// A row that is not pending is no event, even if it is undecodable. The relay's own mark inserts such
	// a row if it moves a dead-lettered one to another partition.
	if fault != nil && ev != nil && ev.Published && !s.decoder.Outdated() {
		fault = nil
	}
	if ev != nil && ev.Published {
		s.warnOfZeroTime()
		if fault == nil {
			if err := s.noteIgnored(ev); err != nil {
				return err
			}
		}
	}

	r := streamedRow{event: ev, fault: fault, at: s.txn.position}
	s.txn.position.Ordinal++
	known, err := s.examine(&r)
	if err != nil {
		return err
	}

	switch decide(known) {
	case skipRow:
		s.tracker.Skip(1)
	case settleRow:
		listed := s.staysListed(&r)
		s.resume.pass(r.id, s.txn.begin.XID)
		if listed {
			s.tracker.AddResolved(r.id)
		} else {
			s.tracker.AddUnlisted(r.id)
		}
	case blockRow:
		s.deps.DeadLetters.AddBlocked(r.event, r.id, r.at, known.blocked)
		s.tracker.AddDeadLetter(r.id)
	case publishRow:
		return s.publish(&r)
	}
	return nil
}

// staysListed reports whether a replayed row belongs on the list of published rows, which outlives a failover. A row before
// the published position may have only a dead letter. At-least-once lists it, and then trusts its list only from that
// position on (see lastStream.resumed). A checkpoint record has no such bound.
func (s *session) staysListed(r *streamedRow) bool {
	_, listed := s.resume.find(r.id, s.txn.begin.XID)
	byPosition := r.at.Before(s.resume.published) && !s.deps.Guarantee.Transactional()
	return listed || byPosition
}

// warnOfZeroTime warns, once per process, if the row that was just decoded is skipped because of a zero time.
func (s *session) warnOfZeroTime() {
	if source := s.source; !source.warnedZero && s.decoder.HasZeroPublishedAt() && s.info.Model.SkipsZeroTime() {
		source.warnedZero = true
		source.outbox.WarnOfZeroTime(source.deps.Log, s.info)
	}
}

// examine turns r into the final row, and returns what is known about it. It reads the table only for a row that needs that.
func (s *session) examine(r *streamedRow) (inputs, error) {
	settled := r.at.Before(s.resume.settled)
	if !settled && !r.isNoEvent() {
		if err := s.identify(r); err != nil {
			return inputs{}, err
		}
	}
	if settled || r.isNoEvent() { // the table's version may be no event either
		s.forgetSkipped(r)
		return inputs{settled: settled, noEvent: r.isNoEvent()}, nil
	}

	known, err := s.history(r)
	if err != nil {
		return known, err
	}

	// A row without its keys cannot wait as a dead letter, and one without its payload would be stored as a tombstone.
	known.unstorable = r.fault != nil && ((s.decoder.Outdated() && !r.id.IsComplete()) || errors.Is(r.fault, delivery.ErrPayloadUnknown))
	if s.source.readsCommitted && !known.unstorable && decide(known) == publishRow { // a replay must not cost a query for each row
		if err := s.useCommitted(r); err != nil {
			return known, err
		}
	}

	known.blocked = s.deps.DeadLetters.BlockReason(r.event, r.id, r.at)
	return known, nil
}

// identify sets r.id. If the row predates a change of the columns, it first replaces it with the table's version.
func (s *session) identify(r *streamedRow) error {
	begin := &s.txn.begin
	s.window.KeepOrder(r.event)
	if s.decoder.RelationID() != s.info.TableOID {
		s.replaced.Store(true)
	}

	if s.decoder.Outdated() {
		if s.live() {
			return delivery.ErrColumnsChanged
		}
		if err := s.lookup.refresh(r, s.ids.rowOf(r.event, begin), begin.XID); err != nil {
			return err
		}
	}

	r.id = s.ids.rowOf(r.event, begin)
	if s.ids != nil && !r.isNoEvent() {
		s.ids.warnIfReused(r.id, begin.FinalLSN)
	}
	return nil
}

// history returns what earlier sessions, polls and operators have done with the row.
func (s *session) history(r *streamedRow) (f inputs, err error) {
	begin := &s.txn.begin
	table := s.decoder.RelationID()
	f.published = s.resume.isPublished(r.id, begin.XID, r.at) || s.deps.DeadLetters.Covers(r.id, r.at, begin.CommitTime)
	f.discarded = s.source.next.discarded[r.id]
	f.deletes = s.source.deletes()

	// If an earlier stream has published and deleted the row, the overlap would blame its absence on the application.
	ownDelete := f.published && f.deletes && !s.source.lifecycle.WALOnly()
	if s.txn.copied && !ownDelete {
		f.polled, err = s.overlap.WasPolled(r.event, r.id, r.at, begin, table)
		// The overlap also knows the rows of the checkpoint record, but only in this process. Skipping one would remove it from the next record.
		f.polled = f.polled && !s.resume.inherits(r.id, begin.XID)
	}
	if err != nil || f.polled || f.published {
		return f, err
	}

	f.polled, err = s.wasSentElsewhere(r)
	return f, err
}

// forgetSkipped removes a row that needs no action from the resume state.
func (s *session) forgetSkipped(r *streamedRow) {
	if s.ids != nil && r.event != nil {
		s.resume.forget(s.ids.rowOf(r.event, &s.txn.begin), s.txn.begin.XID)
	}
}

// live reports whether the current transaction committed after the session began.
func (s *session) live() bool { return s.txn.begin.FinalLSN >= s.origin.walEnd }

// publish produces the row, or dead-letters it if it is unpublishable. The tracker gets the row
// first, because Acked can run before Produce returns.
func (s *session) publish(r *streamedRow) (err error) {
	var fault error
	if r.fault != nil {
		fault = r.fault
	}

	rejection := s.window.CheckPublishable(r.event, r.id, fault)
	token := s.tracker.Add(r.id, r.event.Size)
	if rejection == nil {
		r.event.Position = r.at
		s.observe(r, token)
		rejection, err = s.window.Produce(r.event, r.id, token)
		if err != nil {
			return err
		}
		if rejection == nil {
			return nil
		}
	}

	return s.window.DeadLetter(r.event, r.id, token, r.at, rejection)
}

// observe takes the samples behind the latency metric and the warnings about updated and deleted rows.
func (s *session) observe(r *streamedRow, token uint64) {
	if !s.decoder.Outdated() && !r.compared {
		s.updates.sample(r, s.txn.begin.XID)
	}
	if s.firstLive.Load() == 0 && s.live() {
		s.firstLive.Store(token)
	}
	s.probe.start(token, s.txn.begin.CommitTime)
}

// Acked records the result of a produce. It runs on the Kafka client's callback goroutine.
func (s *session) Acked(token uint64, err error) {
	if err == nil {
		if committed, weight := s.probe.stop(token, s.tracker.InFlight() == 1); weight > 0 {
			s.source.metrics.latency.observe(s.source.lifecycle.Clock().Since(time.Unix(0, committed)).Seconds(), weight)
		}
	}

	if s.window.Complete(token, err) != nil {
		s.interrupt()
	}
}
