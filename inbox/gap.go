package inbox

import (
	"context"
	"slices"

	"github.com/twmb/franz-go/pkg/kgo"
)

const gapRemedy = "replay the events from the outbox with walrelay replay; see docs/operate/runbook.md#a-consumer-has-skipped-events"

// gap is a range of offsets that the consumer has passed without reading them. The offset to is not part of it.
type gap struct {
	from, to int64
	reason   string // skippedDeleted or skippedByStart
}

// gapFinder follows the fetches of a partition. Its gaps wait for the next comparison, because only the database
// can tell whether their events were handled before a reset of the offsets.
type gapFinder struct {
	unread       int64 // the offset after the last fetched record, or where fetching must begin; noOffset for a new group
	handled      int64 // the highest position that the database has had
	startMayPass bool  // the first record will show whether a chosen start is past unread
	found        []gap
}

// skipTo records that the consumer will not get the records before offset.
func (f *gapFinder) skipTo(offset int64, reason string) {
	if f.unread != noOffset && offset > f.unread {
		f.found = append(f.found, gap{from: f.unread, to: offset, reason: reason})
		f.unread = offset
	}
}

// fetched records a fetch that has records. The holes of compaction and of aborted transactions are no gaps.
func (f *gapFinder) fetched(p kgo.FetchPartition) {
	first := p.Records[0].Offset
	f.skipTo(min(p.LogStartOffset, first), skippedDeleted)
	if f.startMayPass {
		f.skipTo(first, skippedByStart)
		f.startMayPass = false
	}
	f.unread = p.Records[len(p.Records)-1].Offset + 1
}

// take returns each gap once, without the offsets that have been handled.
func (f *gapFinder) take() (gaps []gap) {
	for _, g := range f.found {
		g.from = max(g.from, f.handled)
		if g.from < g.to {
			gaps = append(gaps, g)
		}
	}
	f.found = nil
	return gaps
}

// passGaps moves the position of an idle partition past its gaps, so that the next owner does not report them again.
func (p *position) passGaps() {
	for _, g := range p.gaps.found {
		if p.next == g.from {
			p.next = g.to
			p.leaderEpoch = noEpoch
		}
	}
}

func (d *dispatcher) reportGapsLocked(p *position) {
	for _, g := range p.gaps.take() {
		reason := "Kafka has deleted records that the consumer had yet to read"
		if g.reason == skippedByStart {
			reason = "the chosen start offset is past the position in the database"
		}
		d.metrics.skipped.WithLabelValues(g.reason).Add(float64(g.to - g.from))
		d.log.Warn("events may be missing", "topic", p.id.topic, "partition", p.id.number, "from", g.from, "to", g.to-1, "reason", reason, "remedy", gapRemedy)
	}
}

// checkIdle looks for gaps in the partitions without queued events. If Kafka has deleted all records, no fetch reveals that.
func (d *dispatcher) checkIdle(ctx context.Context, client *kgo.Client) {
	if d.full() {
		return // kgo may have fetched records that wait to be polled
	}

	unread := map[*position]int64{}
	idle := d.positionsWhere(func(p *position) bool {
		unread[p] = p.gaps.unread
		return p.gaps.unread != noOffset && !p.seeking && len(d.partitions[p.id].queue) == 0
	})
	if idle == nil {
		return
	}
	starts, _ := listOffsets(ctx, client, idle, logStart) // the watcher reports unavailable partitions

	d.mu.Lock()
	defer d.mu.Unlock()

	for _, p := range slices.DeleteFunc(idle, func(p *position) bool { return p.gaps.unread != unread[p] }) {
		p.gaps.skipTo(starts[p.id], skippedDeleted)
		if p.gaps.found != nil {
			notify(d.compareDue)
		}
	}
}
