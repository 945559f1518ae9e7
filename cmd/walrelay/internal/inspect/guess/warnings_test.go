package guess

import (
	"slices"
	"strings"
	"testing"
)

func TestRiskyGuessesAreReported(t *testing.T) {
	const timestamp = " timestamp with time zone"
	plain := []string{"id bigint | pk serial", "payload jsonb", "sent_at" + timestamp}
	debezium := []string{"id uuid | pk", "aggregatetype text", "aggregateid text", "type text", "payload jsonb"}
	for _, c := range []struct {
		base                             []string
		column, warning, setting, absent string
	}{
		{base: plain, column: "EnqueueTime" + timestamp + " | seen=NULL", warning: "EnqueueTime looks like a due time"},
		{base: plain, column: "publish_at" + timestamp, warning: "publish_at looks like a due time"},
		{base: plain, column: "available_at bigint", warning: "available_at looks like a due time"},
		{base: plain, column: "delay interval", warning: "delay looks like a due time"},
		{base: plain, column: "routing_key text", warning: "routing_key looks like a destination"},
		{base: plain, column: "destination text | seen=queue:mail", warning: "destination looks like a destination"},
		{base: plain, column: "partition integer", warning: "ROUTER_PARTITION"},
		{base: plain, column: "body jsonb", warning: "OUTBOX_COLUMN_PAYLOAD=body"},
		{base: plain, column: "headers jsonb | seen={},[1]", warning: "headers is not published"},
		{base: plain, column: "headers jsonb | seen={},[]", absent: "OUTBOX_COLUMN_HEADERS"},
		{base: plain, column: "message_key bytea", setting: "\nOUTBOX_COLUMN_PARTITION_KEY=message_key\n"},
		{base: plain, column: "message_key jsonb", warning: "OUTBOX_COLUMN_PARTITION_KEY=message_key.FIELD"},
		{base: plain, column: "message_key numeric", warning: "message_key looks like a key, but is not used"},
		{base: plain, column: "message_key text | unique", warning: "Its values are unique"},
		{base: plain, column: "customer_key bytea", warning: "set OUTBOX_COLUMN_PARTITION_KEY=customer_key"},
		{base: plain, column: "metadata jsonb", setting: "OUTBOX_COLUMN_HEADERS=metadata"},
		{base: append(slices.Clone(plain), "headers jsonb"), column: "metadata jsonb", warning: "metadata looks like headers, but is not used"},
		{base: plain, column: "transport_headers text[]", warning: "transport_headers looks like"},
		{base: plain, column: "message_properties jsonb", warning: "OUTBOX_COLUMN_HEADERS=message_properties"},
		{base: append(slices.Clone(plain), "TraceState text"), column: "trace_parent text",
			setting: "ROUTER_HEADERS=tracestate={TraceState},traceparent={trace_parent}\n"},
		{base: plain, column: "trace_id text | seen=00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01", setting: "ROUTER_HEADERS=traceparent={trace_id}\n"},
		{base: plain, column: "traceparent text", setting: "ROUTER_HEADERS=traceparent\n"},
		{base: plain, column: "event_id uuid | notnull", warning: "has no unique index"},
		{base: plain, column: "status text | values=NEW,RETRY,SENT", warning: "Only rows that match OUTBOX_PENDING=status=NEW "},
		{base: plain, column: "published boolean", setting: "OUTBOX_PENDING=published=false,published\n"},
		{base: debezium, column: "sent_at" + timestamp, warning: "OUTBOX_COLUMN_PUBLISHED_AT=sent_at", setting: "\nOUTBOX_COLUMN_PUBLISHED_AT=-\n"},
		{base: debezium, column: "status text | default='PENDING'", warning: "status is ignored", absent: "OUTBOX_PENDING"},
		{base: debezium, column: "event_id uuid | notnull", warning: "event_id is not mapped", setting: "OUTBOX_COLUMN_EVENT_ID=-\n"},
		{base: debezium, column: "topic text", warning: "topic is not mapped", setting: "OUTBOX_COLUMN_TOPIC=-\n"},
		{base: debezium, column: "row_id bigint | identity unique", setting: "OUTBOX_COLUMN_ID=row_id\nOUTBOX_COLUMN_EVENT_ID=id\n"},
	} {
		g := Of(describe(t, "outbox", append(slices.Clone(c.base), c.column)...))
		settings := formatSettings(g)
		warnings := strings.Join(g.Warnings, "\n")
		if g.Refused != "" || !strings.Contains(warnings, c.warning) || !strings.Contains(settings, c.setting) ||
			c.absent != "" && strings.Contains(settings, c.absent) {
			t.Errorf("%s: want warning %q, setting %q and no %q; got\n%s%s%s", c.column, c.warning, c.setting, c.absent, settings, warnings, g.Refused)
		}
	}
}

func TestColumnWithDuplicatesIsNotTheEventID(t *testing.T) {
	table := describe(t, "outbox", "event_id uuid | notnull", "id bigint | pk serial", "payload jsonb")
	table.Columns[0].Seen = []Count{{Value: "7", Rows: 2}}
	if got := formatSettings(Of(table)); !strings.Contains(got, "OUTBOX_COLUMN_EVENT_ID=-\n") {
		t.Errorf("got\n%s", got)
	}
}

func TestWatermillForwarderIsRefused(t *testing.T) {
	for _, c := range []struct {
		name, payload string
		refused       bool
	}{
		{"watermill_forwarder_topic", "{}", true},
		{"watermill_events", `{"destination_topic": "orders", "payload": "e30="}`, true},
		{"watermill_orders", `{"payload": 1}`, false},
	} {
		table := describe(t, c.name, "payload json", "offset bigint | serial", "uuid text", "created_at timestamp", "metadata json", "transaction_id xid8")
		table.Columns[0].Seen = []Count{{Value: c.payload, Rows: 1}}
		if got := Of(table).Refused; strings.Contains(got, "envelope") != c.refused {
			t.Errorf("%s: refusal %q", c.name, got)
		}
	}
}

// The relay could read these tables, but their libraries would keep publishing, or their consumers would fail.
func TestPublishersThatCannotBeReplacedAreRefused(t *testing.T) {
	for reason, columns := range map[string]string{
		"sends each event itself": "listener_id event_type serialized_event publication_date completion_date",
		"handler_id":              "status record_key record_type payload created_at completed_at failure_count next_retry_at partition_no handler_id",
		"envelope":                "destination headers payload published creation_time",
	} {
		definitions := []string{"id text | pk"}
		for name := range strings.FieldsSeq(columns) {
			definitions = append(definitions, name+" text")
		}
		if g := Of(describe(t, "outbox", definitions...)); g.Library == "" || !strings.Contains(g.Refused, reason) {
			t.Errorf("%s: library %q, refusal %q", reason, g.Library, g.Refused)
		}
	}
}
