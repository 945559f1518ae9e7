package inbox

import (
	"context"
	"slices"
)

const gapRemedy = "replay the events from the outbox with walrelay replay; see docs/operate/runbook.md#a-consumer-has-skipped-events"

// gap is a range of offsets that the consumer has passed without reading them. The offset to is not part of it.
type gap struct {
	from, to int64
	reason   string // skippedDeleted or skippedByStart
}

// skipToLocked records that the consumer will not get the records before offset. The next comparison reports that, because only the
// database can tell whether it had handled them before a reset of the offsets.
func (d *dispatcher) skipToLocked(p *position, offset int64, reason string) {
	if p.unread == noOffset || offset <= p.unread {
		return
	}
	p.gaps = append(p.gaps, gap{from: p.unread, to: offset, reason: reason})
	p.unread = offset
	notify(d.compareDue)
}

// checkFetchLocked looks for a gap before the first record of a fetch, at which the log began at start. The holes of compaction
// and of aborted transactions are none.
func (d *dispatcher) checkFetchLocked(p *position, start, first int64) {
	d.skipToLocked(p, min(start, first), skippedDeleted)
	if p.startMayPass {
		d.skipToLocked(p, first, skippedByStart)
		p.startMayPass = false
	}
}

// reportGapsLocked logs and counts the gaps of p, without the offsets that it has handled before.
func (d *dispatcher) reportGapsLocked(p *position) {
	for _, g := range p.gaps {
		from := max(g.from, p.handled)
		if from >= g.to {
			continue
		}

		reason := "Kafka has deleted records that the consumer had yet to read"
		if g.reason == skippedByStart {
			reason = "the chosen start offset is past the position in the database"
		}
		d.metrics.skipped.WithLabelValues(g.reason).Add(float64(g.to - from))
		d.log.Warn("events may be missing", "topic", p.id.topic, "partition", p.id.number, "from", from, "to", g.to-1, "reason", reason, "remedy", gapRemedy)
	}
	p.gaps = nil
}

// checkIdle looks for gaps in the partitions without queued events. If Kafka has deleted all records, no fetch reveals that.
func (d *dispatcher) checkIdle(ctx context.Context, client *groupClient) {
	if d.full() {
		return // kgo may have fetched records that wait to be polled
	}

	unread := map[*position]int64{}
	idle := d.positionsWhere(func(p *position) bool {
		unread[p] = p.unread
		return p.unread != noOffset && !p.seeking && len(d.partitions[p.id].queue) == 0
	})
	if idle == nil {
		return
	}
	starts, _ := listOffsets(ctx, client.Client, idle, logStart) // the watcher reports unavailable partitions

	d.mu.Lock()
	defer d.mu.Unlock()

	for _, p := range slices.DeleteFunc(idle, func(p *position) bool { return p.unread != unread[p] }) {
		d.skipToLocked(p, starts[p.id], skippedDeleted)
	}
}
