package guess

import (
	"encoding/hex"
	"strings"
	"testing"
)

func TestJSONFieldsAndMissingKeys(t *testing.T) {
	const noKey, someKeys = "records have no key", "Some records can have no key"
	for name, c := range map[string]struct {
		columns                  []string
		seen                     map[string][]string // by column
		setting, warning, absent string
	}{
		"no key at all":  {warning: noKey},
		"a key column":   {columns: []string{"message_key text | seen=a"}, absent: "no key"},
		"a nullable key": {columns: []string{"message_key text | seen=a,NULL"}, warning: someKeys},
		"Spring's key": {columns: []string{"headers text"}, seen: map[string][]string{"headers": {`{"kafka_messageKey": "order-1", "contentType": "a"}`}},
			setting: "\nOUTBOX_COLUMN_PARTITION_KEY=headers.kafka_messageKey\n", warning: "is assumed to be the record key", absent: "no key"},
		"a key in some rows": {columns: []string{"headers jsonb"}, seen: map[string][]string{"headers": {`{"partitionKey": 1}`, `{}`}},
			setting: "\nOUTBOX_COLUMN_PARTITION_KEY=headers.partitionKey\n", warning: someKeys},
		"a nested key in bytea": {columns: []string{"options bytea"},
			seen:    map[string][]string{"options": {`\x` + hex.EncodeToString([]byte(`{"kafka": {"record_key": "a"}}`))}},
			setting: "\nOUTBOX_COLUMN_PARTITION_KEY=options.kafka.record_key\n"},
		"a key in the payload is a question": {seen: map[string][]string{"payload": {`{"key": "a", "partitionKey": "b"}`}},
			setting: "# OUTBOX_COLUMN_PARTITION_KEY=payload.partitionKey | payload.key\n", warning: noKey},
		"a key besides the aggregate id is a question": {columns: []string{"aggregate_id text", "headers jsonb"},
			seen: map[string][]string{"headers": {`{"kafka_messageKey": "a"}`}}, setting: "# OUTBOX_COLUMN_PARTITION_KEY=headers.kafka_messageKey\n"},
		"a column with invalid JSON": {columns: []string{"headers text"}, seen: map[string][]string{"headers": {`{"kafka_messageKey": "a"}`, "none"}},
			warning: noKey, absent: "kafka_messageKey"},
		"a path cannot hold a dot": {seen: map[string][]string{"payload": {`{"a.b": {"key": "a"}}`}}, absent: "payload.a"},
		"a type": {columns: []string{"headers jsonb"}, seen: map[string][]string{"headers": {`{"__TypeId__": "a"}`}, "payload": {`{"eventType": "a"}`}},
			setting: "# OUTBOX_COLUMN_EVENT_TYPE=payload.eventType | headers.__TypeId__\n"},
		"a type column wins": {columns: []string{"event_type text"}, seen: map[string][]string{"payload": {`{"type": "a"}`}}, absent: "payload.type"},
		"headers": {seen: map[string][]string{"payload": {`{"headers": {"a": "b"}, "meta": "text"}`}},
			setting: "# OUTBOX_COLUMN_HEADERS=payload.headers\n"},
		"NULL without a topic": {columns: []string{"aggregate_type text | seen=Order,NULL"}, warning: "aggregate_type is NULL in some rows"},
		"NULL with a topic":    {columns: []string{"aggregate_type text | seen=Order,NULL", "topic text | seen=a"}, absent: "is NULL in some rows"},
	} {
		table := describe(t, "outbox", append([]string{"id bigint | pk serial", "payload jsonb", "sent_at timestamp with time zone"}, c.columns...)...)
		for i, column := range table.Columns {
			for _, value := range c.seen[column.Name] {
				table.Columns[i].Seen = append(table.Columns[i].Seen, Count{Value: value, Rows: 1})
			}
		}

		g := Of(table)
		settings := formatSettings(g)
		warnings := strings.Join(g.Warnings, "\n")
		if !strings.Contains(settings, c.setting) || !strings.Contains(warnings, c.warning) || c.absent != "" && strings.Contains(settings+warnings, c.absent) {
			t.Errorf("%s: want setting %q, warning %q and no %q; got\n%s%s", name, c.setting, c.warning, c.absent, settings, warnings)
		}
	}
}
