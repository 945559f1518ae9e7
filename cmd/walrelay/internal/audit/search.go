package audit

import (
	"slices"

	"github.com/twmb/franz-go/pkg/kadm"
)

// Kafka's search by timestamp looks only at the first segment whose greatest timestamp is high enough. It finds nothing if
// compaction has emptied that segment, or if DeleteRecords has moved the log's start past it. An idle partition gives the
// same answer, so such a partition is read from its start only if events are absent, or for a recovery.

// doubtSearch handles a partition for which Kafka has found no offset. oldest is the result of a search for its first record.
func (p *pass) doubtSearch(part *partition, start int64, oldest kadm.ListedOffset, since int64) {
	if start >= part.end || (!p.topics[part.topic].policy.compacts && oldest.Timestamp >= 0) {
		return
	}

	if p.audit.absent == nil && !p.audit.fromStart[p.audit.report.Topics[part.topic].Topic] {
		part.skipped = true
		return
	}

	part.next = start
	part.gaps = start > 0
	part.skipBefore = since
}

// noteAbsence requests another audit if the record of an absent row may be in a skipped partition. Before an event counts as
// missing, that can be any partition, because the relay may have had another partitioner.
func (p *pass) noteAbsence(topic int32, row *absentRow, why cause) {
	log := &p.topics[topic]
	partitions := log.partitions
	if why != noCause {
		partitions = log.candidates(row)
	}

	if slices.ContainsFunc(partitions, func(part *partition) bool { return part.skipped }) {
		p.audit.fromStart[p.audit.report.Topics[topic].Topic] = true
	}
}

// oldestTime returns the timestamp of the partition's first record. If Kafka has not found that, the first one that was
// read is an upper bound, unless retention has deleted it since.
func (part *partition) oldestTime(start int64, oldest kadm.ListedOffset) int64 {
	switch {
	case oldest.Timestamp >= 0:
		return oldest.Timestamp
	case part.firstRead != nil && part.firstRead.offset >= start:
		return part.firstRead.timestamp
	}
	return never
}
