package audit

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"
)

// seekMargin is how much earlier than its row's time a quick search expects a record.
const seekMargin = time.Second

// selectedRows restricts an audit to a few rows, and collects where their records are. Its methods accept nil, which selects everything.
type selectedRows struct {
	where string // SQL condition on the alias t

	// quick reads only the partitions of the keys, from the time of each row to its record. Only a row that is found has a valid result.
	quick bool

	wanted []wantedRecord
	ids    map[uint64]bool // by the hash of an event id: whether a record has it
	keys   map[uint64]bool // the hashes of the record keys

	// These are by row id.
	topics map[string]string
	found  map[string]Location
}

// wantedRecord is a candidate for the record of a row.
type wantedRecord struct {
	absentRow
	id        uint64
	topic     int32
	candidacy candidacy
}

func newSelectedRows(where string, quick bool) *selectedRows {
	return &selectedRows{where: where, quick: quick, ids: map[uint64]bool{}, keys: map[uint64]bool{}, topics: map[string]string{}, found: map[string]Location{}}
}

func (s *selectedRows) isQuick() bool { return s != nil && s.quick }

// add takes a row's entry, the hash of its event id, its label and its topic.
func (s *selectedRows) add(entry *rowEntry, id uint64, l *label, topic string) {
	if s == nil {
		return
	}

	s.ids[id] = false
	s.keys[entry.key] = true
	if entry.candidacy != possibleCandidate {
		s.topics[string(l.rowID)] = topic
	}

	row := absentRow{label: label{key: bytes.Clone(l.key), timestamp: l.timestamp}, partition: entry.partition, keyed: entry.key != noKey}
	s.wanted = append(s.wanted, wantedRecord{row, id, entry.topic, entry.candidacy})
}

// concerns takes the hashes of a record, and reports whether it can belong to a selected row, or can have superseded one.
func (s *selectedRows) concerns(id, key uint64) bool {
	if s == nil {
		return true
	}
	if _, selected := s.ids[id]; selected {
		s.ids[id] = true
		return true
	}
	return key != noKey && s.keys[key]
}

// seek is consume for a quick search. It skips the records between those of the selected rows, which can be days apart.
func (c *consumer) seek(ctx context.Context) error {
	only := c.pass.audit.only

	// An earlier topic has ended, so it is searched first.
	slices.SortFunc(only.wanted, func(a, b wantedRecord) int {
		return cmp.Or(cmp.Compare(a.timestamp, b.timestamp), cmp.Compare(b.candidacy, a.candidacy))
	})

	for _, w := range only.wanted {
		partitions := c.pass.topics[w.topic].candidates(&w.absentRow)
		topic := &c.pass.audit.report.Topics[w.topic]
		if only.ids[w.id] || len(partitions) == 0 || topic.absent {
			continue
		}

		if w.keyed { // the others are for a topic that has gained partitions
			partitions = partitions[:1]
		}

		limited, cancel := context.WithTimeout(ctx, c.pass.audit.locateTimeout)
		firsts, err := c.admin.ListOffsetsAfterMilli(limited, max(w.timestamp-seekMargin.Milliseconds(), 0), topic.Topic)
		cancel()
		if err != nil {
			return fmt.Errorf("list the offsets of topic %s: %w", topic.Topic, err)
		}

		for _, part := range partitions {
			part.next = max(part.next, firsts[topic.Topic][part.number].Offset)
		}
		if err := c.consume(ctx, partitions, func() bool { return only.ids[w.id] }); err != nil {
			return err
		}
	}
	return nil
}
