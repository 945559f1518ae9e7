package doctor

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strconv"

	"walrelay/cmd/walrelay/internal/printer"
	"walrelay/internal/commalist"
	"walrelay/outbox/identity"
	"walrelay/postgres/state"
)

const (
	recordsCheck  = "records"
	maxEventTypes = 30 // in one finding
)

// compareRecords rehearses the cutover: it compares the records that the relay would send for the sampled rows with
// those that an earlier publisher, such as a polling worker, has sent.
func (c *cluster) compareRecords(ctx context.Context, s *recordSample) {
	if len(s.denied) > 0 && len(c.rows) > 0 {
		c.skip(recordsCheck, "not compared with those of an earlier publisher without the Read ACL on "+commalist.Join(s.denied, maxListed))
	}
	if s.err != nil {
		c.skip(recordsCheck, "not compared with those of an earlier publisher: cannot read existing records: "+s.err.Error())
		return
	}

	m := &matcher{tail: s.tail, rows: c.rows, sampled: c.sampled, found: make(map[*sampledRow]bool), taken: make(map[*record]bool)}
	m.pairByValue()
	var missing []pair
	if c.history != state.Published { // afterwards, a marked row can also be a dead letter, or have been skipped
		missing = m.pairRemaining(s)
	}

	// A worker can send an event id too, so that identifies the relay only once it may have published.
	// In Debezium's format, records with an id are the connector's.
	isForeign := func(r *record) bool {
		return !r.hasID || (c.history == state.NeverPublished && c.cfg.Router.Format != string(identity.Debezium))
	}
	pairs := filter(m.pairs, func(p pair) bool { return isForeign(p.record) })

	c.reportMissing(ctx, missing, s)
	c.compareTopics(pairs)
	c.compareContents(pairs)
	c.compareHeaders(pairs)
	if len(pairs) > 0 && !c.recordsDiffer {
		c.ok(recordsCheck, "the relay would keep the topics, keys, values and headers of %d recent records of another producer", len(pairs))
	}

	uncompared := make(map[string]bool)
	for _, r := range filter(m.records, isForeign) {
		uncompared[r.topic] = true
	}
	for _, p := range slices.Concat(pairs, missing) {
		delete(uncompared, p.row.topic)
	}
	if len(uncompared) > 0 {
		c.skip(recordsCheck, "nothing was compared on "+commalist.Join(slices.Sorted(maps.Keys(uncompared)), maxListed)+
			": the recent records of another producer match no recent row. If your worker wrote them, compare one with the preview of walrelay inspect")
	}
}

// reportDifference reports a difference that some pairs share, with their event types and the first as the example. part returns what differs, and
// may be nil. It warns only before the cutover. Afterwards, records with the values of rows may well be another service's.
func (c *checker) reportDifference(pairs []pair, text string, part func(*record) []datum, fix ...Step) {
	if len(pairs) == 0 {
		return
	}

	types := make(map[string]bool)
	for _, p := range pairs {
		types[strconv.Quote(p.row.eventType)] = true
	}

	example := pairs[0]
	text += fmt.Sprintf(". This affects %s of %s, such as row %s", printer.Count(len(pairs), "recent event"),
		commalist.Join(slices.Sorted(maps.Keys(types)), maxEventTypes), printer.Word(example.row.id))
	if r := example.record; r != nil {
		text += fmt.Sprintf(" (topic %s, partition %d, offset %d)", r.topic, r.partition, r.offset)
	}

	f := Finding{Part: c.part, Check: recordsCheck, Status: Warn, Text: text, Fix: fix}
	if part != nil {
		f.values = fmt.Sprintf(". Kafka has %v, and the relay would send %v", part(example.record), part(&example.row.record))
	}
	if c.history == state.Published {
		f.Status = Skip
		f.Text = "for information only, because a relay has already published this table: " + text
		f.Fix = nil
	}
	c.recordsDiffer = true
	c.found(f)
}

func topicsOf(pairs []pair) string {
	var names []string
	for _, same := range groupBy(pairs, func(p pair) string { return p.row.topic }) {
		names = append(names, same[0].row.topic)
	}
	return commalist.Join(names, maxListed)
}

// compareTopics also compares the partitions that rows choose. checkPartitioner compares those that keys determine.
func (c *checker) compareTopics(pairs []pair) {
	moved := filter(pairs, func(p pair) bool { return p.record.topic != p.row.topic })
	for _, same := range groupBy(moved, func(p pair) string { return p.record.topic }) {
		topic := same[0].record.topic
		c.reportDifference(same, fmt.Sprintf("the relay would send events to %s that another producer has sent to %s", topicsOf(same), topic), nil,
			do("%s", topicFix(same, topic)))
	}

	moved = filter(pairs, func(p pair) bool {
		return p.certain && p.row.partition >= 0 && p.row.key != datum{} && p.row.partition != p.record.partition
	})
	c.reportDifference(moved, "ROUTER_PARTITION would put events on other partitions than another producer has, which breaks the order of their keys", nil,
		do("set ROUTER_PARTITION to the column that the worker uses, or unset it if the key determines the partition"))
}

func (c *checker) compareContents(pairs []pair) {
	setting := "OUTBOX_COLUMN_PARTITION_KEY"
	if c.cfg.Router.Format == string(identity.Debezium) {
		setting = "OUTBOX_COLUMN_AGGREGATE_ID"
	}

	key := func(r *record) []datum { return []datum{r.key} }
	fix := do("no column has that key: make the application store it in one, and set %s to that column", setting)
	if s, ok := commonSource(pairs, key); ok && s.canBeKey {
		fix = set("%s=%s", setting, s.name)
	} else if !slices.ContainsFunc(pairs, func(p pair) bool { return p.record.key != datum{} }) {
		fix = do("those records have no key, and so no order: keep the relay's keys unless consumers fail, " +
			"or set OUTBOX_COLUMN_AGGREGATE_ID=- and OUTBOX_COLUMN_PARTITION_KEY=-")
	}
	c.reportDifference(filter(pairs, func(p pair) bool { return p.record.key != p.row.key }),
		"the relay would send another key than another producer has: consumers that use the key can fail, and events can move to other partitions", key, fix)

	value := func(r *record) []datum { return []datum{r.value} }
	fix = do("if the worker decodes, wraps or converts the payload, make the application store the value that consumers expect, " +
		"or choose the matching ROUTER_FORMAT and schema registry; walrelay doctor --show-values shows both values")
	if s, ok := commonSource(pairs, value); ok && s.name != c.cfg.Outbox.Columns.Payload {
		fix = set("OUTBOX_COLUMN_PAYLOAD=%s", s.name)
	}
	c.reportDifference(filter(pairs, func(p pair) bool { return p.record.value.hash != p.row.value.hash }),
		"the relay would send another value than another producer has sent with the same key", value, fix)
}

// commonSource returns a source that has this part of the record in every pair.
func commonSource(pairs []pair, part func(*record) []datum) (source, bool) {
	if len(pairs) == 0 {
		return source{}, false
	}

	for _, s := range pairs[0].row.sources {
		differs := func(p pair) bool {
			values := part(p.record)
			return len(values) != 1 || !slices.Contains(p.row.sources, source{s.name, values[0].asText(), s.canBeKey})
		}
		if !slices.ContainsFunc(pairs, differs) {
			return s, true
		}
	}
	return source{}, false
}
