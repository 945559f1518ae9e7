package audit

import (
	"cmp"
	"context"
	"errors"
	"slices"
)

type (
	rowItem    = item[rowEntry]
	recordItem = item[recordEntry]
)

// match merge-joins rows and records by event id.
func (p *pass) match(ctx context.Context) error {
	rows := p.rows.merge(ctx)
	records := p.records.merge(ctx)
	assigned := p.values.assigned.merge(ctx)
	var g group
	for {
		var err error
		switch row, record := rows.peek(), records.peek(); {
		case rows.err != nil || records.err != nil || assigned.err != nil || row == nil && record == nil:
			return errors.Join(rows.err, records.err, assigned.err)
		case row == nil || record != nil && record.hash < row.hash:
			err = p.addForeign(&record.entry)
			records.advance()
		default:
			id := row.hash
			g.rows = rows.appendGroup(g.rows[:0], id)
			g.records = records.appendGroup(g.records[:0], id)
			g.byValue = assigned.appendGroup(g.byValue[:0], id)
			err = p.matchGroup(ctx, &g)
		}
		if err != nil {
			return err
		}
	}
}

// group holds the rows and records of one event id. It has several rows only if the table has no
// unique index on the event id.
type group struct {
	rows    []rowItem
	records []recordItem // those not yet assigned to a row
	pairs   []pair
	byValue []item[labelRef] // the rows that have a record without an event id
}

// pair is a row and the first record that agrees with it.
type pair struct {
	row    *rowItem
	record *recordItem // nil if none agrees
}

// matchEarlier removes the rows that precede the horizon of a recovery. Unless a candidate shares the event id, it
// removes their records too, which can have superseded only the candidates of a lower rank.
func (p *pass) matchEarlier(g *group) error {
	row := g.rows[0].entry
	g.rows = slices.DeleteFunc(g.rows, func(row rowItem) bool { return row.entry.label == noLabel })
	if len(g.rows) > 0 {
		return nil
	}

	records := len(g.records)
	g.records = slices.DeleteFunc(g.records, func(r recordItem) bool { return r.entry.key == row.key })
	if len(g.records) == records || row.key == noKey {
		return nil
	}
	return p.byKey.add(keyOrder(row.key, row.topic, supersedingRecord), keyEntry{rank: row.rank, timestamp: -never})
}

func (p *pass) matchGroup(ctx context.Context, g *group) error {
	if err := p.matchEarlier(g); err != nil {
		return err
	}

	if p.audit.reencoder != nil {
		if err := p.audit.reencoder.normalize(ctx, g, &p.labels); err != nil {
			return err
		}
	}

	if p.hasCandidates {
		if err := p.chooseCandidates(g); err != nil {
			return err
		}
	}

	if len(g.records) > 1 { // originals before replays, each in log order
		slices.SortFunc(g.rows, func(a, b rowItem) int { return cmp.Compare(a.entry.rank, b.entry.rank) })
		slices.SortFunc(g.records, compareRecords)
	}

	g.pairs = g.pairs[:0]
	for i := range g.rows {
		row := &g.rows[i]
		p.audit.report.Topics[row.entry.topic].Rows++
		g.pairs = append(g.pairs, pair{row, g.take(func(r *recordItem) bool { return p.difference(row, r) == "" })})
	}

	// Handle rows without a matching record first. A record with the same id but other content is more
	// likely a wrong record of such a row than a duplicate of a matched row.
	for _, m := range g.pairs {
		if m.record == nil {
			if err := p.countUnmatched(ctx, g, m.row); err != nil {
				return err
			}
		}
	}

	for _, m := range g.pairs {
		if m.record != nil {
			if err := p.countMatched(g, m); err != nil {
				return err
			}
		}
	}

	for i := range g.records {
		if err := p.addForeign(&g.records[i].entry); err != nil {
			return err
		}
	}

	return nil
}

func compareRecords(a, b recordItem) int {
	switch {
	case a.entry.replayed == b.entry.replayed:
		return cmp.Or(cmp.Compare(a.entry.partition, b.entry.partition), cmp.Compare(a.entry.offset, b.entry.offset))
	case a.entry.replayed:
		return 1
	}
	return -1
}

// take removes and returns the first unassigned record that satisfies wanted, or nil. The record
// moves past the end of the slice, where it stays until the next group.
func (g *group) take(wanted func(*recordItem) bool) *recordItem {
	for i := range g.records {
		if wanted(&g.records[i]) {
			taken := g.records[i]
			last := &g.records[len(g.records)-1]
			g.records = append(g.records[:i], g.records[i+1:]...)
			*last = taken
			return last
		}
	}
	return nil
}

// difference names the first part in which a record differs from its row, or returns "".
func (p *pass) difference(row *rowItem, r *recordItem) string {
	part := p.partitions[r.entry.partition]
	chosen := row.entry.partition
	switch {
	case part.topic != row.entry.topic:
		return "topic"
	case r.entry.key != row.entry.key:
		return "key"
	case r.within != row.within:
		return "value"
	case chosen == anyPartition && r.entry.placement == misplaced, chosen != anyPartition && chosen != part.number:
		return "partition"
	}
	return ""
}

// countUnmatched handles a row that no record agrees with.
func (p *pass) countUnmatched(ctx context.Context, g *group, row *rowItem) error {
	differing := g.take(func(r *recordItem) bool {
		return !r.entry.ambiguous || r.entry.key == row.entry.key && p.partitions[r.entry.partition].topic == row.entry.topic
	})
	if differing == nil && slices.ContainsFunc(g.byValue, func(l item[labelRef]) bool { return l.entry == row.entry.label }) {
		topic := &p.audit.report.Topics[row.entry.topic]
		topic.Unknown++
		topic.unknownBy[otherPublisher]++
		return nil
	}

	if differing == nil {
		return p.addAbsent(ctx, &row.entry)
	}

	if p.audit.absent != nil && p.difference(row, differing) != "partition" {
		l, err := p.labels.get(row.entry.label)
		if err != nil {
			return err
		}
		if err := p.audit.absent.add(&l, p.audit.report.Topics[row.entry.topic].Topic, otherContent); err != nil {
			return err
		}
	}

	return p.countMismatch(row, differing)
}

func (p *pass) countMismatch(row *rowItem, r *recordItem) error {
	topic := &p.audit.report.Topics[row.entry.topic]
	l, err := p.labels.get(row.entry.label)
	if err != nil {
		return err
	}
	if l.rerouted {
		topic.Unknown++
		topic.unknownBy[otherTopics]++
		return p.addSuperseding(&r.entry)
	}

	topic.Mismatched++
	example := Example{Topic: topic.Topic, Differs: p.difference(row, r), Locations: []Location{p.location(r.entry.partition, r.entry.offset)}}
	return errors.Join(p.addExample(&p.audit.report.Examples.Mismatched, row.entry.label, example), p.addSuperseding(&r.entry))
}

// countMatched handles a row with a correct record, and the other records of its event.
func (p *pass) countMatched(g *group, m pair) error {
	row := m.row
	first := &m.record.entry
	isCopy := func(r *recordItem) bool { return r.within == row.within || !r.entry.ambiguous && len(g.rows) == 1 }
	var copies []*recordEntry
	var conflict *recordItem
	repaired := first.replayed
	ordered := true
	for r := g.take(isCopy); r != nil; r = g.take(isCopy) {
		copies = append(copies, &r.entry)
		switch {
		case r.within != row.within:
			conflict = r
		case r.entry.replayed:
			repaired = true
		case r.entry.partition != first.partition:
			// Offsets of different partitions do not show which copy came first, so skip the order check.
			ordered = false
		}
	}

	if err := p.countDuplicates(&row.entry, first, copies); err != nil {
		return err
	}

	if conflict != nil && !repaired { // a deduplicating consumer may have applied the wrong copy
		return p.countMismatch(row, conflict)
	}

	topic := &p.audit.report.Topics[row.entry.topic]
	topic.Found++
	if only := p.audit.only; only != nil {
		l, err := p.labels.get(row.entry.label)
		if err != nil {
			return err
		}
		only.topics[string(l.rowID)] = topic.Topic
		only.found[string(l.rowID)] = p.location(first.partition, first.offset)
	}

	if first.placement == repartitioned && row.entry.partition == anyPartition {
		topic.Repartitioned++
	}
	if !ordered {
		return p.addSuperseding(first)
	}

	return p.addFound(&row.entry, first)
}

// maxLocations is how many records of a duplicated event an example lists.
const maxLocations = 5

func (p *pass) countDuplicates(row *rowEntry, first *recordEntry, copies []*recordEntry) error {
	if len(copies) == 0 {
		return nil
	}

	topic := &p.audit.report.Topics[row.topic]
	topic.Repeated++
	p.audit.report.Repeats += int64(len(copies))

	example := Example{Topic: topic.Topic, Times: int64(1 + len(copies)), Locations: []Location{p.location(first.partition, first.offset)}}
	for _, r := range copies {
		if r.replayed || first.replayed {
			p.audit.report.Replayed++
		}
		if len(example.Locations) < maxLocations {
			example.Locations = append(example.Locations, p.location(r.partition, r.offset))
		}

		if err := p.addSuperseding(r); err != nil {
			return err
		}
	}

	return p.addExample(&p.audit.report.Examples.Repeated, row.label, example)
}

func (p *pass) location(partition int32, offset int64) Location {
	part := p.partitions[partition]
	return Location{Topic: p.audit.report.Topics[part.topic].Topic, Partition: part.number, Offset: offset}
}

func (a *audit) wantsExample(list []Example) bool { return len(list) < a.o.Examples }

func (p *pass) addExample(list *[]Example, ref labelRef, e Example) error {
	if !p.audit.wantsExample(*list) {
		return nil
	}
	l, err := p.labels.get(ref)
	*list = append(*list, l.example(e))
	return err
}
