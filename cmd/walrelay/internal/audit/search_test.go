package audit

import (
	"testing"

	"github.com/twmb/franz-go/pkg/kadm"
)

// An idle partition can be large, so it is read only if that can change the result.
func TestWhichPartitionWithoutOffsetIsRead(t *testing.T) {
	const start, end = 10, 1000
	type scenario struct {
		compacts, noOldest, recovery bool
		absentIn                     int32 // the partition of an absent row; 0 is the one without an offset
		why                          cause
		read                         bool
	}
	for name, c := range map[string]scenario{
		"a superseded event elsewhere":       {compacts: true, absentIn: 1, why: compaction},
		"a superseded event":                 {compacts: true, why: compaction, read: true},
		"a missing event elsewhere":          {compacts: true, absentIn: 1, read: true},
		"a recovery":                         {compacts: true, recovery: true, absentIn: 1, why: compaction, read: true},
		"a missing event without compaction": {},
		"a recovery without compaction":      {recovery: true},
		"after DeleteRecords":                {noOldest: true, read: true},
	} {
		a := &audit{report: Report{Topics: []Topic{{Topic: "t"}}}, fromStart: map[string]bool{}}
		if c.recovery {
			a.absent = new(Absent)
		}
		var oldest kadm.ListedOffset
		if c.noOldest {
			oldest.Timestamp = -1
		}

		var idle *partition
		for range 2 {
			idle = &partition{next: end, end: end}
			p := &pass{audit: a, topics: []topicLog{{policy: policy{compacts: c.compacts}, partitions: []*partition{idle, {}}}}}
			p.doubtSearch(idle, start, oldest, 1)
			p.noteAbsence(0, &absentRow{partition: c.absentIn}, c.why)
		}
		if read := idle.next == start; read != c.read {
			t.Errorf("%s: the second audit reads the partition: %t", name, read)
		}
	}
}

func TestOldestTime(t *testing.T) {
	notFound := kadm.ListedOffset{Timestamp: -1}
	read := partition{firstRead: &firstRecord{offset: 10, timestamp: 500}}
	for name, c := range map[string]struct{ got, want int64 }{
		"found":         {read.oldestTime(10, kadm.ListedOffset{Timestamp: 400}), 400},
		"only read":     {read.oldestTime(10, notFound), 500},
		"deleted since": {read.oldestTime(11, notFound), never},
		"empty":         {new(partition).oldestTime(10, notFound), never},
	} {
		if c.got != c.want {
			t.Errorf("%s: got %d, want %d", name, c.got, c.want)
		}
	}
}
