package audit

import (
	"context"
	"errors"
	"hash/maphash"
	"math"
	"slices"

	"walrelay/cmd/walrelay/internal/reader"
	"walrelay/cmd/walrelay/internal/valuehash"
	"walrelay/outbox/identity"
)

// An earlier publisher, such as a polling worker, writes records without the relay's event id. If events are missing
// from a topic that has such records, the audit is repeated, and also assigns those records to rows by value.
//
// Equal values are common, and the record of one row must not hide the loss of another. So each record counts for
// one row at most, and the rows that are not audited but may have a record among those read take part too:
//
//  1. A record goes to a row with its topic, value and key: first to those that are not audited, then to the oldest.
//  2. If no row of a value has a record with its key, the publisher uses other keys. The records then cannot be told
//     apart, so they count only if there is one for every row. Those that share a key may be duplicates, and count once.
//
// Another service can write the same value and key. So no record counts for a row that was marked after the relay had
// taken over, as the earliest mark of a row that is on Kafka with its event id shows; see cutover.

// notAudited is the Row.Rank of a row that is read only because a record may belong to it.
const notAudited = -2

// notOurs is the Row.Rank of a row that fails table.Model.OwnSQL, so that no record belongs to it.
const notOurs = -3

// auditAll audits every key. It repeats that if absent events may be in a skipped partition, and by value if an earlier
// publisher may have sent the missing ones.
func (a *audit) auditAll(ctx context.Context) error {
	before := a.report
	a.byValue = false
	a.stored = nil
	a.cutover = newCutover()

	reread := len(a.fromStart)
	err := a.auditShard(ctx, shardSlot{count: 1})
	if err != nil || a.only.isQuick() {
		return err
	}
	if len(a.fromStart) > reread {
		a.report = before
		return a.auditAll(ctx)
	}
	if !slices.ContainsFunc(a.report.Topics, func(t Topic) bool { return t.mayHaveOtherPublisher() }) {
		return nil
	}

	a.report = before
	a.byValue = true
	return a.auditShard(ctx, shardSlot{count: 1})
}

// valueEntry is a row, a record, or in step 2 the summary of a key.
type valueEntry struct {
	value uint64   // hash of topic and value
	id    uint64   // of an audited row: the hash of its event id
	label labelRef // of an audited row
	mark  rowMark  // of an audited row
	time  int64    // of a record: its timestamp; of a row: the earliest timestamp of its record
	count int64    // of a record: 1 if it has no key; of a summary: its records minus its rows
}

// The order of the entries of one value and key. Audited rows follow, by rank.
const (
	valueOfRecord uint64 = iota
	valueOfOtherRow
	valueOfAuditedRow
)

// The order of the entries of one value in step 2.
const (
	keysAgree uint64 = iota
	keySummary
	unassignedRow
)

// The order of the entries of one event in valueMatch.ownMarks.
const (
	ownRecord uint64 = iota
	markedRow
)

// valueMatch finds the audited rows of a pass that have a record without an event id.
type valueMatch struct {
	pass     *pass
	ownMarks sorter[rowMark] // the marks of rows and the relay's records, by event id and key
	sameKey  sorter[valueEntry]
	otherKey sorter[valueEntry]
	assigned sorter[labelRef] // by the hash of the event id
}

func (m *valueMatch) close() {
	m.ownMarks.close()
	m.sameKey.close()
	m.otherKey.close()
	m.assigned.close()
}

// seesAllKeys is false if the audit is split into shards. The row of a record with another key may then be in another shard.
func (m *valueMatch) seesAllKeys() bool { return m.pass.shard.count == 1 }

func (m *valueMatch) addForStep2(key sortKey, e valueEntry) error {
	if !m.seesAllKeys() {
		return nil
	}
	return m.otherKey.add(key, e)
}

func (m *valueMatch) add(topic string, key uint64, value []byte, within uint64, e valueEntry) error {
	if key == noKey && !m.seesAllKeys() { // shards divide such rows and records by their event id
		return nil
	}
	if m.pass.audit.registry {
		value = identity.WithoutSchemaID(value)
	}

	e.value = maphash.Comparable(valueSeed, [2]uint64{maphash.String(valueSeed, topic), valuehash.Of(value)})
	return m.sameKey.add(sortKey{maphash.Comparable(valueSeed, [2]uint64{e.value, key}), within}, e)
}

func (m *valueMatch) addRecord(topic string, r *recordEntry, value []byte) error {
	e := valueEntry{time: r.timestamp}
	if r.key == noKey {
		e.count = 1
	}
	return m.add(topic, r.key, value, valueOfRecord, e)
}

func (m *valueMatch) addAuditedRow(topic string, row *rowEntry, value []byte, id uint64, l *label, marked int64) error {
	e := valueEntry{id: id, label: row.label, mark: rowMark{at: marked, rank: row.rank}, time: -never}
	if m.pass.audit.rangeIsCreatedAt() && l.created != undated {
		e.time = min(l.created, l.timestamp) - clockSkew
	}
	return errors.Join(m.addMark(id, row.key, e.mark), m.add(topic, row.key, value, max(valueOfAuditedRow, uint64(row.rank)^1<<63), e))
}

// addMark takes the hashes of a published row's event id and key.
func (m *valueMatch) addMark(id, key uint64, mark rowMark) error {
	if mark.at == reader.NoTime {
		return nil
	}
	return m.ownMarks.add(sortKey{id + key, markedRow}, mark)
}

// addOwnRecord takes the hashes of the event id and key of a record that the relay has published.
func (m *valueMatch) addOwnRecord(id, key uint64) error {
	return m.ownMarks.add(sortKey{id + key, ownRecord}, rowMark{})
}

// run fills m.assigned. It frees the other sorters.
func (m *valueMatch) run(ctx context.Context) error {
	if err := m.findFirstOwnMark(ctx); err != nil {
		return err
	}
	if err := m.assignSameKeys(ctx); err != nil {
		return err
	}
	return m.assignOtherKeys(ctx)
}

func (m *valueMatch) findFirstOwnMark(ctx context.Context) error {
	defer m.ownMarks.close()

	a := m.pass.audit
	entries := m.ownMarks.merge(ctx)
	var onKafka uint64 // the event of the last record
	for next := entries.peek(); next != nil; next = entries.peek() {
		if next.within == ownRecord {
			onKafka = next.hash
		} else if next.hash == onKafka {
			a.cutover.addOwn(next.entry)
		}
		entries.advance()
	}

	return entries.err
}

// assign gives a record to an audited row, unless the row was the relay's to publish.
func (m *valueMatch) assign(row *valueEntry) error {
	if m.pass.audit.cutover.precedes(row.mark) {
		return nil
	}
	return m.assigned.add(sortKey{hash: row.id}, row.label)
}

// keyCount counts the rows and the records that have the same topic, value and key. keyless is the number of
// those records that have no key, and newest is the timestamp of the latest record.
type keyCount struct{ rows, records, keyless, newest int64 }

func (m *valueMatch) assignSameKeys(ctx context.Context) error {
	defer m.sameKey.close()

	entries := m.sameKey.merge(ctx)
	for first := entries.peek(); first != nil; first = entries.peek() {
		hash := first.hash
		value := first.entry.value
		c := keyCount{newest: math.MinInt64}
		for next := first; next != nil && next.hash == hash; next = entries.peek() {
			if err := m.count(&c, next); err != nil {
				return err
			}
			entries.advance()
		}

		within := keySummary
		summary := valueEntry{count: -c.rows, time: c.newest}
		if c.rows == 0 {
			summary.count = max(1, c.keyless)
		} else if c.records > 0 {
			within = keysAgree
		}

		if err := m.addForStep2(sortKey{value, within}, summary); err != nil {
			return err
		}
	}

	return entries.err
}

func (m *valueMatch) count(c *keyCount, next *item[valueEntry]) error {
	e := next.entry
	if next.within == valueOfRecord {
		c.records++
		c.keyless += e.count
		c.newest = max(c.newest, e.time)
		return nil
	}

	c.rows++
	switch {
	case next.within == valueOfOtherRow:
	case c.records == 0:
		return m.addForStep2(sortKey{e.value, unassignedRow}, e)
	case c.rows <= c.records && e.time <= c.newest:
		return m.assign(&e)
	}

	return nil
}

func (m *valueMatch) assignOtherKeys(ctx context.Context) error {
	defer m.otherKey.close()

	entries := m.otherKey.merge(ctx)
	for first := entries.peek(); first != nil; first = entries.peek() {
		hash := first.hash
		otherKeys := first.within != keysAgree
		var spare int64
		newest := int64(math.MinInt64)
		for next := first; next != nil && next.hash == hash; next = entries.peek() {
			switch e := &next.entry; {
			case next.within != unassignedRow:
				spare += e.count
				newest = max(newest, e.time)
			case otherKeys && spare >= 0 && e.time <= newest:
				if err := m.assign(e); err != nil {
					return err
				}
			}

			entries.advance()
		}
	}

	return entries.err
}
