package audit

import "walrelay/sink"

// partition is the state of one Kafka partition.
type partition struct {
	index     int32 // in pass.partitions
	topic     int32 // index into pass.topics
	number    int32
	next, end int64 // the offsets that remain to be read

	oldest  int64 // timestamp of the first record, or the constant never if there is none
	trimmed bool  // the log start offset is above zero
	gaps    bool  // some offsets may have no record
	blocked bool  // an open transaction hides the last records

	skipped    bool         // it is not read, although Kafka's search may have failed; see search.go
	skipBefore int64        // the timestamp at which the audited records begin, until one has been read
	firstRead  *firstRecord // may be nil
}

type firstRecord struct{ offset, timestamp int64 }

// topicLog is the state of one topic. It has no partitions if the topic does not exist.
type topicLog struct {
	partitions  []*partition
	partitioner sink.Partitioner
	policy      policy
	unordered   bool // ROUTER_TIMESTAMP makes timestamps unrelated to the order of records
}

func (t *topicLog) partitionOf(key []byte, partitions int) int {
	number, _ := t.partitioner.Partition(key, partitions) // callers exclude null keys
	return int(number)
}

// placement tells whether a record is on the partition that its key hashes to.
type placement uint8

const (
	wellPlaced    placement = iota
	repartitioned           // correct if the topic had fewer partitions when the record was written
	misplaced
)

// placement checks a record's partition. Kafka keeps no history of the partition count, so any
// trailing partitions without a record as old as this one may have been added later.
func (t *topicLog) placement(key []byte, number int32, timestamp int64) placement {
	n := len(t.partitions)
	if key == nil || t.partitionOf(key, n) == int(number) {
		return wellPlaced
	}

	for n--; n > int(number) && (t.unordered || t.partitions[n].oldest > timestamp); n-- {
		if t.partitionOf(key, n) == int(number) {
			return repartitioned
		}
	}
	return misplaced
}

// candidates returns the partitions that the record of an absent row may have been written to.
func (t *topicLog) candidates(row *absentRow) []*partition {
	n := len(t.partitions)
	switch {
	case n == 0 || int(row.partition) >= n:
		return nil
	case row.partition != anyPartition:
		return t.partitions[row.partition:][:1]
	case !row.keyed:
		return t.partitions
	}

	all := []*partition{t.partitions[t.partitionOf(row.key, n)]}
	for n--; n > 0 && !t.partitions[n].trimmed && t.partitions[n].oldest > row.timestamp; n-- {
		all = append(all, t.partitions[t.partitionOf(row.key, n)])
	}

	return all
}
