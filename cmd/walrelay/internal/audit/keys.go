package audit

import (
	"context"
	"math"
	"time"
)

// keyEntry is one event in the history of a key on a topic.
type keyEntry struct {
	label     labelRef
	rank      int64
	commit    uint64
	timestamp int64
	// For a record, an index into pass.partitions. For a row without a record, rowEntry.partition.
	partition int32
	topic     int32 // set only for a row without a record
}

// The entries of a key are checked in order of Kafka offset. Entries that are not a found event use
// these values in place of an offset, so they are checked last. An absent event thus comes after all
// records of its key, which show whether compaction can have removed it.
const (
	supersedingRecord uint64 = math.MaxUint64 - 2 + iota
	absentTombstone
	absentEvent
)

func keyOrder(key uint64, topic int32, within uint64) sortKey {
	return sortKey{key + uint64(topic), within}
}

func (p *pass) addFound(row *rowEntry, r *recordEntry) error {
	if row.key == noKey {
		return nil
	}
	return p.byKey.add(keyOrder(row.key, row.topic, uint64(r.offset)),
		keyEntry{label: row.label, rank: row.rank, commit: r.commit, timestamp: r.timestamp, partition: r.partition})
}

// addForeign counts a record that belongs to no audited row.
func (p *pass) addForeign(r *recordEntry) error {
	p.audit.report.Foreign++
	return p.addSuperseding(r)
}

// addSuperseding adds a record to its key's history only as evidence that compaction may have removed
// earlier records of that key.
func (p *pass) addSuperseding(r *recordEntry) error {
	topic := p.partitions[r.partition].topic
	if r.key == noKey || !p.topics[topic].policy.compacts {
		return nil
	}
	return p.byKey.add(keyOrder(r.key, topic, supersedingRecord), keyEntry{rank: math.MinInt64, timestamp: r.timestamp + clockSkew})
}

func (p *pass) addAbsent(ctx context.Context, row *rowEntry) error {
	entry := keyEntry{label: row.label, rank: row.rank, partition: row.partition, topic: row.topic}
	if row.key == noKey {
		return p.countAbsent(ctx, &entry, nil)
	}

	kind := absentEvent
	if p.topics[row.topic].policy.compacts {
		l, err := p.labels.get(row.label)
		if err != nil {
			return err
		}
		if l.tombstone {
			kind = absentTombstone
		}
	}

	return p.byKey.add(keyOrder(row.key, row.topic, kind), entry)
}

// checkKeys walks the history of each key, to check its order and to classify its absent rows.
func (p *pass) checkKeys(ctx context.Context) error {
	entries := p.byKey.merge(ctx)
	newest := make([]item[keyEntry], len(p.partitions)) // the latest in-order event of each partition
	key := uint64(noKey)
	history := emptyHistory()
	for next := entries.peek(); next != nil; next = entries.peek() {
		if next.hash != key {
			key = next.hash
			history = emptyHistory()
		}

		var err error
		switch e := &next.entry; next.within {
		case absentEvent, absentTombstone:
			err = p.countAbsent(ctx, e, &history)
		case supersedingRecord:
			history.lastRank = max(history.lastRank, e.rank)
			history.lastTimestamp = max(history.lastTimestamp, e.timestamp)
		default:
			if e.rank < history.firstRank {
				history.firstRank = e.rank
				history.firstTimestamp = e.timestamp
			}

			history.lastRank = max(history.lastRank, e.rank)
			if !p.audit.ranksByXmin() { // otherwise all rows have the time of the horizon, which every record follows
				history.lastTimestamp = max(history.lastTimestamp, e.timestamp)
			}
			err = p.checkOrder(next, &newest[e.partition])
		}
		if err != nil {
			return err
		}
		entries.advance()
	}

	return entries.err
}

// checkOrder counts an event that follows a later event of its key. Row ids are assigned at insert
// and not at commit, so a lower row id is in order if its commit LSN is higher.
func (p *pass) checkOrder(event, newest *item[keyEntry]) error {
	e := &event.entry
	n := &newest.entry
	if event.hash != newest.hash || e.rank >= n.rank || n.commit > 0 && e.commit > n.commit {
		*newest = *event
		return nil
	}

	p.audit.report.Topics[p.partitions[e.partition].topic].OutOfOrder++
	if !p.audit.wantsExample(p.audit.report.Examples.OutOfOrder) {
		return nil
	}

	later, err := p.labels.get(n.label)
	if err != nil {
		return err
	}

	at := p.location(e.partition, int64(event.within))
	return p.addExample(&p.audit.report.Examples.OutOfOrder, e.label, Example{
		Topic: at.Topic, Locations: []Location{at},
		After: string(later.eventID), AfterAt: new(p.location(n.partition, int64(newest.within))),
	})
}

// countAbsent counts a row without a record as missing or unknown. history is nil if it has no key.
func (p *pass) countAbsent(ctx context.Context, e *keyEntry, history *keyHistory) error {
	l, err := p.labels.get(e.label)
	if err != nil {
		return err
	}

	row := absentRow{label: l, rank: e.rank, partition: e.partition, keyed: history != nil}
	if history == nil {
		history = new(emptyHistory())
	}

	log := &p.topics[e.topic]
	topic := &p.audit.report.Topics[e.topic]
	now := time.Now().UnixMilli()
	if l.tombstone && l.timestamp-clockSkew < now-log.policy.tombstoneAge {
		history.lastRank = max(history.lastRank, e.rank)
	}

	until := p.audit.o.Until.UnixMilli()
	if p.audit.only != nil && l.created > 0 { // no later row was read
		until = min(until, l.created)
	}

	cause := log.explainAbsence(&row, *history, until, now)
	p.noteAbsence(e.topic, &row, cause)
	if l.rerouted {
		cause = otherTopics
	}
	if cause != noCause {
		topic.Unknown++
		topic.unknownBy[cause]++
		return p.audit.absent.add(&l, topic.Topic, cause)
	}

	if err := p.audit.absent.add(&l, topic.Topic, noCause); err != nil {
		return err
	}

	topic.Missing++
	p.audit.report.noteMissing(l.time())
	p.audit.noteMissingRow(ctx, l.rowID)
	return p.addExample(&p.audit.report.Examples.Missing, e.label, Example{Topic: topic.Topic, At: l.time()})
}
