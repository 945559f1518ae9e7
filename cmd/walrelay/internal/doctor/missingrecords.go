package doctor

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"

	"walrelay/cmd/walrelay/internal/printer"
	"walrelay/internal/spelling"
)

const (
	clockSkew  = 10 * time.Second // by which a record's timestamp can precede its row's creation
	usualDelay = 10 * time.Minute // within which a worker sends a row
)

// pairRemaining pairs the other published rows with a record that has their key, and either their topic or their value.
// It returns those that have none, although neither retention, compaction nor the length of the tail explains that.
func (m *matcher) pairRemaining(s *recordSample) (missing []pair) {
	byKey := make(map[datum][]*record)
	for _, r := range m.records {
		byKey[r.key] = append(byKey[r.key], r)
	}

	// Before the oldest row that was found of their type, or on their topic, events may have gone to another topic or cluster.
	oldestOfType := make(map[string]int)
	oldestOnTopic := make(map[string]time.Time)
	for i := range m.rows {
		if row := &m.rows[i]; m.found[row] {
			oldestOfType[row.eventType] = i + 1
			oldestOnTopic[row.topic] = row.time
		}
	}

	for i := range m.rows {
		row := &m.rows[i]
		oldest, topicMatches := oldestOnTopic[row.topic]
		erased := row.value == datum{} && s.keys[row.topic] != nil // some workers erase the payloads that they have sent
		if m.found[row] || !row.published || erased || m.encoded[row.topic] {
			continue
		}

		since, partial := m.completeSince[row.topic]
		retained := s.retainsAll[row.topic] && (!partial || row.time.After(since.Add(clockSkew)))
		tooOld := i >= cmp.Or(oldestOfType[row.eventType], len(m.rows)) || row.time.Before(oldest.Add(-usualDelay))
		tooNew := m.read.Before(m.sampled) && (row.time.IsZero() || m.read.Sub(row.time) < usualDelay)
		expected := retained && !tooOld && !tooNew
		candidates := filter(byKey[row.key], func(r *record) bool {
			delay := r.time.Sub(row.time)
			return !m.taken[r] && delay > -clockSkew && (expected || (r.time.Before(m.sampled) && (delay < usualDelay || row.time.IsZero())))
		})

		at := slices.IndexFunc(candidates, func(r *record) bool { return expected && r.topic != row.topic && r.value.hash == row.value.hash })
		if at < 0 && row.key != (datum{}) && ((retained && !tooNew) || !topicMatches) {
			at = slices.IndexFunc(candidates, func(r *record) bool { return r.topic == row.topic })
		}

		if at >= 0 {
			m.add(pair{row: row, record: candidates[at]})
		} else if expected {
			missing = append(missing, pair{row: row})
		}
	}
	return missing
}

// reportMissing reports the published rows that have no record. Those for which an existing topic nearly matches get a finding per topic.
func (c *cluster) reportMissing(ctx context.Context, missing []pair, s *recordSample) {
	if len(missing) == 0 {
		return
	}

	others := onceValue(c.checker, "topic names", func() []string {
		ctx, cancel := context.WithTimeout(ctx, rehearsalTimeout)
		defer cancel()
		all, _ := kadm.NewClient(c.client).ListTopics(ctx) // they only add a hint
		return all.Names()
	})
	others = filter(others, func(name string) bool { return s.keys[name] == nil })

	var absent, unmatched []pair
	for _, rows := range groupBy(missing, func(p pair) string { return p.row.topic }) {
		topic := rows[0].row.topic
		switch similar := similarTopic(topic, others); {
		case similar != "":
			c.reportDifference(rows, fmt.Sprintf("published rows have no record on %s, to which the relay would send them, but topic %s exists", topic, similar),
				nil, do("if the worker uses that topic, %s", topicFix(rows, similar)))
		case s.keys[topic] == nil:
			absent = append(absent, rows...)
		default:
			unmatched = append(unmatched, rows...)
		}
	}

	const route = "set ROUTER_TOPIC or ROUTER_TOPIC_MAP to the topics that your consumers read"
	c.reportDifference(absent, "rows are marked as published, but the relay would send them to topics that do not exist: "+topicsOf(absent), nil,
		do(route+"; if the worker has not used this Kafka cluster, set ROUTER_TOPIC to any value, and ignore this warning"))
	c.reportDifference(unmatched, "no record on "+topicsOf(unmatched)+" has the key and value of these published rows, so the worker skips them, "+
		"changes their key or payload, or uses another topic", nil,
		do("compare the worker's records with the preview of walrelay inspect; if only the topic differs, "+route))
}

// similarTopic returns the topic whose name differs from name in little more than case, separators, or a prefix or suffix. It may return "".
func similarTopic(name string, topics []string) (similar string) {
	separators := strings.NewReplacer(".", "", "-", "", "_", "")
	name = separators.Replace(strings.ToLower(name))
	least := min(len(name)/5+2, 4)
	for _, topic := range topics {
		bare := separators.Replace(strings.ToLower(topic))
		_, distance := spelling.Nearest(name, []string{bare})
		if strings.Contains(bare, name) || strings.Contains(name, bare) {
			distance = (distance + 3) / 4
		}
		if distance < least {
			similar = topic
			least = distance
		}
	}
	return similar
}

func topicFix(pairs []pair, topic string) string {
	var entries []string
	for _, same := range groupBy(pairs, func(p pair) string { return p.row.mapKey }) {
		if same[0].row.mapKey == "" {
			return fmt.Sprintf("make the rows name %s, or set OUTBOX_COLUMN_TOPIC=- and a ROUTER_TOPIC that yields it", topic)
		}
		entries = append(entries, same[0].row.mapKey+"="+topic)
	}
	return fmt.Sprintf("change ROUTER_TOPIC so that it yields %s, or add %s to ROUTER_TOPIC_MAP", topic, printer.Escape(strings.Join(entries, ",")))
}
