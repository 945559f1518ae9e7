package replication

import (
	"errors"
	"time"

	"walrelay/decoder"
	"walrelay/delivery"
	"walrelay/outbox"
	"walrelay/postgres/settle"
	"walrelay/replication/reread"
)

// streamedRow is the content of one Insert message.
type streamedRow struct {
	reread.Row
	at outbox.Position
}

func (r *streamedRow) isNoEvent() bool {
	return r.Fault == nil && (r.Event == nil || r.Event.Published)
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
func (p *rowPath) insert(ev *outbox.Event, fault *decoder.RowError) error {
	if !p.tracker.InTransaction() {
		return errors.New("replication protocol error: insert outside a transaction")
	}

	if ev != nil && ev.Published {
		// A row that is not pending is no event, even if it is undecodable. The relay's own mark inserts such
		// a row if it moves a dead-lettered one to another partition.
		if fault != nil && !p.decoder.Outdated() {
			fault = nil
		}
		if err := p.ignored.note(ev, fault, &p.txns.current); err != nil {
			return err
		}
	}

	r := streamedRow{Row: reread.Row{Event: ev, Fault: fault, XID: p.txns.current.begin.XID}, at: p.txns.current.position}
	p.txns.current.position.Ordinal++
	known, err := p.examine(&r)
	if err != nil {
		return err
	}

	switch decide(known) {
	case skipRow:
		p.tracker.Skip(1)
	case settleRow:
		if p.history.pass(&r) {
			p.tracker.AddResolved(r.ID)
		} else {
			p.tracker.AddUnlisted(r.ID)
		}
	case blockRow:
		p.env.deps.DeadLetters.AddBlocked(r.Event, r.ID, r.at, known.blocked)
		p.tracker.AddDeadLetter(r.ID)
	case publishRow:
		return p.publish(&r)
	}
	return nil
}

// examine turns r into the final row, and returns what is known about it. It reads the table only for a row that needs that.
func (p *rowPath) examine(r *streamedRow) (inputs, error) {
	settled := p.history.isSettled(r)
	if !settled && !r.isNoEvent() {
		if err := p.identify(r); err != nil {
			return inputs{}, err
		}
	}
	if settled || r.isNoEvent() { // the table's version may be no event either
		if p.ids != nil && r.Event != nil {
			p.history.resume.forget(p.ids.rowOf(r.Event, &p.txns.current.begin), r.XID)
		}
		return inputs{settled: settled, noEvent: r.isNoEvent()}, nil
	}

	known, err := p.history.of(r, &p.txns.current)
	if err != nil {
		return known, err
	}

	// A row without its keys cannot wait as a dead letter, and one without its payload would be stored as a tombstone.
	known.unstorable = r.Fault != nil && ((r.Outdated && !r.ID.IsComplete()) || errors.Is(r.Fault, delivery.ErrPayloadUnknown))
	if !known.unstorable && decide(known) == publishRow { // a replay must not cost a query for each row
		if err := p.completeDraft(r); err != nil {
			return known, err
		}
	}

	known.blocked = p.env.deps.DeadLetters.BlockReason(r.Event, r.ID, r.at)
	return known, nil
}

// identify sets r.ID. If the row predates a change of the columns, it replaces it with the table's version.
func (p *rowPath) identify(r *streamedRow) error {
	begin := &p.txns.current.begin
	p.producer.window.KeepOrder(r.Event)
	r.ID = p.ids.rowOf(r.Event, begin)
	r.Relation = p.decoder.RelationID()
	r.Outdated = p.decoder.Outdated()
	if r.Relation != p.env.info.TableOID {
		p.observed.replaced.Store(true)
	}

	if r.Outdated {
		if p.txns.current.live {
			return delivery.ErrColumnsChanged
		}
		if err := p.outdated.Refresh(&r.Row); err != nil {
			return err
		}
		r.ID = p.ids.rowOf(r.Event, begin)
	}

	if p.ids != nil && !r.isNoEvent() {
		p.ids.warnIfReused(r.ID, begin.FinalLSN)
	}
	return nil
}

// completeDraft replaces the row with the table's version, if the application has completed that after the insert.
func (p *rowPath) completeDraft(r *streamedRow) error {
	p.sampler.Learn()
	comparison, needed := p.drafts.Begin(&r.Row)
	if !needed {
		return nil
	}

	backlog := p.link.hasWaited(p.txns.current.begin.CommitTime) || !p.txns.current.live
	for {
		retryAfter, err := comparison.Try(&r.Row, backlog)
		if retryAfter == 0 {
			p.producer.window.KeepOrder(r.Event) // the key may have changed
			return err
		}

		due := make(chan struct{})
		time.AfterFunc(retryAfter, func() { close(due) })
		if err := p.shutdown.wait(func() bool { return false }, due); err != nil {
			return err
		}
	}
}

// publish produces the row, or dead-letters it if it is unpublishable. The tracker gets the row
// first, because Acked can run before Produce returns.
func (p *rowPath) publish(r *streamedRow) (err error) {
	var fault error
	if r.Fault != nil {
		fault = r.Fault
	}

	window := p.producer.window
	rejection := window.CheckPublishable(r.Event, r.ID, fault)
	token := p.tracker.Add(r.ID, r.Event.Size)
	if rejection == nil {
		r.Event.Position = r.at
		p.sampler.Offer(&r.Row)
		if p.txns.current.live && p.observed.firstLive.Load() == 0 {
			p.observed.firstLive.Store(token)
		}

		rejection, err = p.producer.produce(r, token, p.txns.current.begin.CommitTime)
		if err != nil || rejection == nil {
			return err
		}
	}

	return window.DeadLetter(r.Event, r.ID, token, r.at, rejection)
}
