package audit

import (
	"bytes"
	"slices"
)

// noTopic is the topic of a row that the audit's own settings cannot route, but earlier ones may.
const noTopic = -1

// chooseCandidates leaves one entry of each row in the group. It removes the records that belong to the others, such as
// that of an event which was sent both before and after a change of the topics.
func (p *pass) chooseCandidates(g *group) error {
	all := slices.Clone(g.rows)
	g.rows = g.rows[:0]
	for i := range all {
		own := &all[i]
		if own.entry.candidacy != ownCandidate {
			continue
		}

		chosen, err := p.choose(g, own, all)
		if err != nil {
			return err
		}
		if chosen.entry.topic == noTopic {
			p.audit.report.rerouted++
			continue
		}

		g.rows = append(g.rows, *chosen)
	}

	isUnused := func(r *recordItem) bool {
		topic := p.partitions[r.entry.partition].topic
		agrees := func(row rowItem) bool { return p.difference(&row, r) == "" }
		if slices.ContainsFunc(all, agrees) {
			return !slices.ContainsFunc(g.rows, agrees)
		}
		return !p.audit.report.Topics[topic].isOwn && !slices.ContainsFunc(g.rows, func(row rowItem) bool { return row.entry.topic == topic })
	}
	for r := g.take(isUnused); r != nil; r = g.take(isUnused) {
		if err := p.addForeign(&r.entry); err != nil {
			return err
		}
	}
	return nil
}

// choose returns the first candidate of a row that has its record. If none has, the row is checked against the settings
// that must have published it, provided that their topic can show a loss.
func (p *pass) choose(g *group, own *rowItem, all []rowItem) (*rowItem, error) {
	hasRecord := func(row *rowItem) bool {
		return slices.ContainsFunc(g.records, func(r recordItem) bool { return p.difference(row, &r) == "" })
	}
	if len(all) == 1 || hasRecord(own) {
		return own, nil
	}

	ownLabel, err := p.labels.get(own.entry.label)
	if err != nil {
		return nil, err
	}

	chosen := own
	for i := range all {
		other := &all[i]
		if other.entry.candidacy == ownCandidate || other.entry.rank != own.entry.rank {
			continue
		}

		l, err := p.labels.get(other.entry.label)
		switch {
		case err != nil:
			return nil, err
		case !bytes.Equal(l.rowID, ownLabel.rowID):
		case hasRecord(other):
			return other, nil
		case other.entry.candidacy == certainCandidate && p.showsLoss(other.entry.topic, l.timestamp):
			chosen = other
		}
	}
	return chosen, nil
}

// showsLoss is false if an earlier topic is gone or unreadable, has records of another publisher, or does not reach back to
// a row's timestamp. It may have been emptied or created again, and the first stored settings have no start, so they also cover
// the rows of an earlier publisher.
func (p *pass) showsLoss(topic int32, timestamp int64) bool {
	t := &p.audit.report.Topics[topic]
	reachesBack := func(part *partition) bool { return part.oldest <= timestamp }
	return !t.absent && t.withoutID == 0 && slices.ContainsFunc(p.topics[topic].partitions, reachesBack)
}
