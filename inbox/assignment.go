package inbox

import (
	"context"
	"fmt"
	"math"
	"slices"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// assign begins the assignment of partitions, which wait until they have been compared with the database together.
func (d *dispatcher) assign(client *kgo.Client, starts []*position) {
	d.mu.Lock()
	defer d.mu.Unlock()

	for _, start := range starts {
		d.assignLocked(client, start)
	}
}

func (d *dispatcher) assignLocked(client *kgo.Client, start *position) *partition {
	p := d.partitions[start.id]
	if p == nil {
		p = &partition{id: start.id, blocked: map[string]bool{}}
		d.partitions[p.id] = p
	}

	d.discardLocked(client, p)
	p.position = start
	p.position.gaps.unread = start.next
	p.position.waiting = true
	notify(d.compareDue)
	return p
}

// revoke discards the queues of partitions, whose next owner starts at the committed offset. It does not
// wait for an event or a batch in progress, or one slow handler would delay the whole group. That is safe because
// both owners handle each key in offset order, and the inbox table lets only one of them apply each event.
func (d *dispatcher) revoke(client *kgo.Client, partitions map[string][]int32) {
	d.mu.Lock()
	defer d.mu.Unlock()

	for topic, numbers := range partitions {
		for _, number := range numbers {
			if p := d.partitions[partitionID{topic, number}]; p != nil {
				d.discardLocked(client, p)
				p.position.revoked = true
			}
		}
	}
}

// dropReceipts ends the use of the receipts of revoked partitions. The commits of the rebalance have needed them.
func (d *dispatcher) dropReceipts() {
	d.mu.Lock()
	defer d.mu.Unlock()

	for _, p := range d.partitions {
		if p.position.revoked {
			p.position = &position{id: p.id, revoked: true}
		}
	}
}

// positions returns those of the assigned partitions.
func (d *dispatcher) positions() []*position {
	return d.positionsWhere(func(*position) bool { return true })
}

func (d *dispatcher) anyWaiting() bool {
	return d.positionsWhere(func(p *position) bool { return p.waiting }) != nil
}

func (d *dispatcher) positionsWhere(matches func(*position) bool) (positions []*position) {
	d.mu.Lock()
	defer d.mu.Unlock()

	for _, p := range d.partitions {
		if !p.position.revoked && matches(p.position) {
			positions = append(positions, p.position)
		}
	}
	return positions
}

// ownerLocked returns the partition of a position, or nil if that assignment has ended.
func (d *dispatcher) ownerLocked(position *position) *partition {
	if p := d.partitions[position.id]; p.position == position && !position.revoked {
		return p
	}
	return nil
}

// suspend makes p wait for a comparison, because its worker has found another server.
func (d *dispatcher) suspend(p *partition) {
	d.mu.Lock()
	defer d.mu.Unlock()

	if p.position.server == p.server {
		p.position.waiting = true
		notify(d.compareDue)
	}
}

// admitLocked lets the worker of p handle events on server.
func (d *dispatcher) admitLocked(p *partition, server serverID) {
	if p.position.server != server {
		for _, e := range p.queue {
			e.done = false // the position does not cover it
		}
	}

	p.position.server = server
	p.position.waiting = false
	p.position.uncommitted = false
	d.admitted.Broadcast()
}

// compare continues or rewinds each partition. It returns the positions to store, and descriptions of the partitions by their verdict.
func (d *dispatcher) compare(client *kgo.Client, positions []*position, db storedPositions, policy rewindPolicy) ([]positionUpdate, map[verdict][]string) {
	d.mu.Lock()
	defer d.mu.Unlock()

	var updates []positionUpdate
	findings := map[verdict][]string{}
	for _, position := range positions {
		p := d.ownerLocked(position)
		if p == nil {
			continue
		}

		v, has := position.compare(db, policy)
		if v != inSync {
			findings[v] = append(findings[v], describeGap(position, has))
		}

		row, _ := db.find(position)
		position.gaps.handled = max(position.gaps.handled, row.Offset)
		position.adopt(v, has, db)
		if len(p.queue) == 0 {
			position.passGaps()
		}
		d.reportGapsLocked(position)
		if position.seeking {
			d.discardLocked(client, p)
			d.interruptPoll()
		}
		d.admitLocked(p, db.server)

		unchanged := position.stored && position.next == position.receipt.Stored && db.Now-has.At < refreshEvery.Milliseconds()
		if position.next != noOffset && !unchanged {
			updates = append(updates, positionUpdate{positionKey: position.key(), Offset: position.next, Reset: !position.stored, leaderEpoch: position.leaderEpoch})
		}
	}
	return updates, findings
}

func describeGap(p *position, has checkpoint) string {
	if has.Offset == noOffset {
		return fmt.Sprintf("%s/%d (offset %d, no position)", p.id.topic, p.id.number, p.next)
	}
	return fmt.Sprintf("%s/%d (offset %d, position %d)", p.id.topic, p.id.number, p.next, has.Offset)
}

// markStored allows the periodic commit of updates.
func (d *dispatcher) markStored(positions []*position, updates []positionUpdate) {
	byKey := map[positionKey]positionUpdate{}
	for _, update := range updates {
		byKey[update.positionKey] = update
	}

	d.mu.Lock()
	defer d.mu.Unlock()

	for _, p := range positions {
		p.receipt.Lapsed = false
		if update, updated := byKey[p.key()]; updated {
			p.receipt.Stored = update.Offset
			p.storedEpoch = update.leaderEpoch
			p.stored = true
		}
	}
}

// lapse lets partitions continue although their positions cannot be read or stored.
func (d *dispatcher) lapse(positions []*position, server serverID) {
	d.mu.Lock()
	defer d.mu.Unlock()

	for _, position := range positions {
		if p := d.ownerLocked(position); p != nil {
			position.receipt.Lapsed = true
			position.stored = false
			d.reportGapsLocked(position)
			d.admitLocked(p, server)
		}
	}
}

// seek returns the client to the positions that have been rewound. Only the polling goroutine may call it, because
// records that it had polled before would otherwise be queued ahead of the earlier ones.
func (d *dispatcher) seek(ctx context.Context, client *kgo.Client) {
	positions := d.positionsWhere(func(p *position) bool { return p.seeking })
	if positions == nil {
		return
	}

	// From an offset that Kafka has deleted, kgo would move to the log start without a warning.
	starts, err := listOffsets(ctx, client, positions, logStart)
	if err != nil && ctx.Err() == nil {
		d.log.Warn("cannot check whether Kafka still has the records for the rewind; if it has deleted some, replay their events from the outbox", "error", err)
	}

	d.mu.Lock()
	defer d.mu.Unlock()

	offsets := map[string]map[int32]kgo.EpochOffset{}
	for _, position := range slices.DeleteFunc(positions, func(p *position) bool { return d.ownerLocked(p) == nil }) {
		id := position.id
		if start := starts[id]; start > position.next {
			position.gaps.skipTo(start, skippedDeleted)
			d.reportGapsLocked(position)
			position.next = start
		}

		if offsets[id.topic] == nil {
			offsets[id.topic] = map[int32]kgo.EpochOffset{}
		}
		offsets[id.topic][id.number] = kgo.EpochOffset{Epoch: noEpoch, Offset: position.next}
		position.seeking = false
	}
	client.SetOffsets(offsets)
}

// commitLimits returns the limits of a periodic commit, which are the stored positions if it may lag. Revoked partitions
// are omitted, because their commit would replace the receipt of the rebalance.
func (d *dispatcher) commitLimits(mayLag bool) map[partitionID]kgo.EpochOffset {
	d.mu.Lock()
	defer d.mu.Unlock()

	limits := map[partitionID]kgo.EpochOffset{}
	for id, p := range d.partitions {
		switch position := p.position; {
		case position.revoked:
		case position.receipt.Lapsed || !mayLag:
			limits[id] = kgo.EpochOffset{Offset: math.MaxInt64}
		case position.stored:
			limits[id] = kgo.EpochOffset{Epoch: position.storedEpoch, Offset: position.receipt.Stored}
		}
	}
	return limits
}

// attachReceipts sets the metadata of the offsets of request.
func (d *dispatcher) attachReceipts(request *kmsg.OffsetCommitRequest) error {
	d.mu.Lock()
	defer d.mu.Unlock()

	for _, topic := range request.Topics {
		for i := range topic.Partitions {
			commit := &topic.Partitions[i]
			p := d.partitions[partitionID{topic.Topic, commit.Partition}]
			if p == nil || p.position.receipt.Database == "" || p.position.next == noOffset {
				continue
			}

			if p.position.rewound && commit.Offset > p.position.next {
				commit.Offset = p.position.next
				commit.LeaderEpoch = p.position.leaderEpoch
			}
			commit.Metadata = p.position.receipt.metadata(commit.Offset)
		}
	}
	return nil
}
