package doctor

import (
	"cmp"
	"testing"

	"walrelay/outbox"
	"walrelay/router"
)

func TestUnmappedTopicInput(t *testing.T) {
	const aggregate, event = "OUTBOX_COLUMN_AGGREGATE_TYPE", "OUTBOX_COLUMN_EVENT_TYPE"
	noAggregate := outbox.Columns{AggregateType: "-", EventType: "type"}
	noEvent := outbox.Columns{AggregateType: "type", EventType: "-"}
	neither := outbox.Columns{AggregateType: "-", EventType: "-"}
	for name, c := range map[string]struct {
		cfg         router.Config
		columns     outbox.Columns
		topicColumn bool
		want        string
	}{
		"both mapped":                 {columns: outbox.Columns{AggregateType: "a", EventType: "e"}},
		"no aggregate type":           {columns: noAggregate, want: aggregate},
		"no event type":               {columns: noEvent, want: event},
		"verbatim event type":         {cfg: router.Config{Topic: "{event_type}"}, columns: neither, want: event},
		"topic column":                {columns: neither, topicColumn: true},
		"map":                         {cfg: router.Config{TopicMap: "order-created=orders"}, columns: noAggregate},
		"only the event type":         {cfg: router.Config{Topic: "{service}.{event}"}, columns: noAggregate},
		"other columns":               {cfg: router.Config{Topic: "{kind}.{payload.to}"}, columns: neither},
		"allow list":                  {cfg: router.Config{Topic: "{event}", TopicAllow: "created"}, columns: noAggregate},
		"debezium":                    {cfg: router.Config{Format: "debezium"}, columns: noEvent},
		"debezium ignores the column": {cfg: router.Config{Format: "debezium"}, columns: noAggregate, topicColumn: true, want: aggregate},
		"cloudevents":                 {cfg: router.Config{Format: "cloudevents"}, columns: noAggregate, want: aggregate},
		"regex":                       {cfg: router.Config{Topic: "{1}", TopicRegex: "a-(.*)"}, columns: noAggregate, want: aggregate},
		"regex that may not match":    {cfg: router.Config{Topic: "{1}.{event}", TopicRegex: "([a-z]*)"}, columns: noEvent},
	} {
		c.cfg.Format = cmp.Or(c.cfg.Format, "native")
		if got := unmappedTopicInput(c.cfg, c.columns, c.topicColumn); got != c.want {
			t.Errorf("%s: got %q, want %q", name, got, c.want)
		}
	}
}
