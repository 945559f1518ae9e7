package audit

import (
	"testing"

	"walrelay/sink"
)

func TestExplainAbsence(t *testing.T) {
	const (
		day     = 24 * 3_600_000
		now     = 100 * day
		written = now - 2*day // when the absent row, of rank 5, was written
	)

	var (
		bySize    = policy{}
		compacted = policy{minAge: never, compacts: true, tombstoneAge: day}
		emptied   = partition{trimmed: true, oldest: never}
		alone     = emptyHistory()
		earlier   = keyHistory{firstRank: 4, lastRank: 4, firstTimestamp: written - 1, lastTimestamp: written - 1}
		later     = keyHistory{firstRank: 6, lastRank: 6, firstTimestamp: written + 1, lastTimestamp: written + 1}
	)

	for _, c := range []struct {
		name      string
		policy    policy
		partition partition
		history   keyHistory
		want      cause
	}{
		{"only another partition was trimmed", bySize, partition{oldest: now}, alone, noCause},
		{"emptied by size", bySize, emptied, alone, retention},
		{"older than retention.ms", policy{minAge: day}, emptied, alone, retention},
		{"younger than retention.ms", policy{minAge: 7 * day}, emptied, alone, noCause},
		{"unlimited retention", policy{minAge: never}, emptied, alone, noCause},
		{"older records remain", bySize, partition{trimmed: true, oldest: written - day}, alone, noCause},
		{"an earlier event of the key remains", bySize, partition{trimmed: true, oldest: written - 1}, earlier, noCause},
		{"superseded", compacted, partition{gaps: true}, later, compaction},
		{"superseded, but never compacted", compacted, partition{}, later, noCause},
		{"latest event of its key", compacted, partition{gaps: true}, earlier, noCause},
		{"key without any record", compacted, partition{gaps: true}, alone, noCause},
		{"unknown policy, complete log", unknownPolicy(), partition{}, later, noCause},
		{"open transaction", bySize, partition{blocked: true}, alone, openTransaction},
	} {
		log := topicLog{policy: c.policy, partitions: []*partition{&c.partition, &emptied}, partitioner: sink.CRC32}
		row := absentRow{label: label{key: []byte{}, timestamp: written}, rank: 5, partition: anyPartition, keyed: true} // on partition 0
		if got := log.explainAbsence(&row, c.history, now, now); got != c.want {
			t.Errorf("%s: cause %d, want %d", c.name, got, c.want)
		}
	}
}
