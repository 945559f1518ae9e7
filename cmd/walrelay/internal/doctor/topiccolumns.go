package doctor

import (
	"fmt"

	"walrelay/decoder"
	"walrelay/outbox"
	"walrelay/outbox/identity"
	"walrelay/router"
)

// checkTopicColumns fails if the settings can give no row a topic, which a sample cannot show for an empty table.
// It reports whether rows can be routed.
func (d *database) checkTopicColumns() bool {
	c := d.outbox.Columns
	topicColumn, _ := decoder.Locate(d.server.Columns, c.Topic)
	unmapped := unmappedTopicInput(d.cfg.Router, c, topicColumn >= 0)
	if unmapped == "" {
		return true
	}

	topic := "{service}.events"
	switch {
	case c.AggregateType != decoder.None:
		topic = "{service}.{aggregate}"
	case c.EventType != decoder.None:
		topic = "{service}.{event}"
	}

	setting := "ROUTER_TOPIC"
	fix := []Step{set("ROUTER_TOPIC=%s", topic)}
	if d.cfg.Router.TopicRegex != "" {
		setting = "ROUTER_TOPIC_REGEX"
		fix = append(fix, do("and unset ROUTER_TOPIC_REGEX"))
	}

	d.fail("topics", fmt.Sprintf(`no row can be published: %s needs the column of %s, which is "-"`, setting, unmapped),
		append(fix, do("or set %s to a column", unmapped))...)
	return false
}

// unmappedTopicInput returns the variable of an unmapped column without which no row has a topic, or "".
func unmappedTopicInput(cfg router.Config, c outbox.Columns, hasTopicColumn bool) string {
	rowsChoose := hasTopicColumn && identity.Format(cfg.Format) != identity.Debezium
	if rowsChoose || cfg.TopicMap != "" {
		return ""
	}

	r, err := router.New(router.Config{Service: "x", Topic: cfg.Topic, TopicRegex: cfg.TopicRegex, Format: cfg.Format}, "")
	if err != nil {
		return "" // the check of the settings reports it
	}

	value := []byte("x")
	hasTopic := func(aggregateType, eventType []byte) bool {
		ev := outbox.Event{AggregateType: aggregateType, EventType: eventType}
		for range r.Columns() {
			ev.Columns = append(ev.Columns, outbox.Value{Text: value})
		}
		return r.Known(&ev) != ""
	}

	switch {
	case c.AggregateType == decoder.None && !hasTopic(nil, value):
		return "OUTBOX_COLUMN_AGGREGATE_TYPE"
	case cfg.TopicRegex != "": // an aggregate type that does not match is the topic
		return ""
	case c.EventType == decoder.None && !hasTopic(value, nil):
		return "OUTBOX_COLUMN_EVENT_TYPE"
	}
	return ""
}
