package guess

import (
	"strings"
	"testing"
)

// Only settings that differ from the defaults are proposed.
func TestSettings(t *testing.T) {
	for _, c := range []struct {
		name  string
		table Table
		want  string
	}{
		{
			"default column names",
			describe(t, "shop_outbox", "id bigint | pk identity", "event_id uuid | notnull unique", "aggregate_type text | notnull", "aggregate_id text | notnull",
				"event_type text | notnull", "payload jsonb", "created_at timestamp with time zone | notnull default=now()", "published_at timestamp with time zone"),
			"OUTBOX_TABLE=public.shop_outbox\n# ROUTER_TOPIC={service}.{aggregate}.{event} | {service}.{aggregate} | events.{aggregate_type}\n",
		},
		{
			"enum status",
			describe(t, "payment_outbox", "id uuid | pk", "saga_id uuid | notnull", "created_at timestamp with time zone | notnull",
				"type character varying | notnull", "payload jsonb | notnull",
				"order_status order_status | notnull values=PENDING,PAID,CANCELLED",
				"outbox_status outbox_status | notnull values=STARTED,COMPLETED,FAILED", "version integer | notnull"),
			`OUTBOX_TABLE=public.payment_outbox
OUTBOX_COLUMN_EVENT_ID=-
OUTBOX_COLUMN_AGGREGATE_TYPE=-
OUTBOX_COLUMN_AGGREGATE_ID=-
OUTBOX_COLUMN_EVENT_TYPE=type
OUTBOX_COLUMN_PUBLISHED_AT=-
# OUTBOX_COLUMN_PARTITION_KEY=saga_id
OUTBOX_PENDING=outbox_status=STARTED
OUTBOX_PUBLISHED=outbox_status=COMPLETED
# ROUTER_TOPIC={service}.events | {type}
`,
		},
		{
			"boolean flag and PascalCase names",
			describe(t, "DomainEvents", "Id uuid | pk", "StreamId uuid | notnull", "EventName text | notnull", "Data jsonb | notnull",
				"OccurredOn timestamp with time zone | notnull", "IsPublished boolean | notnull default=false"),
			`OUTBOX_TABLE=public.DomainEvents
OUTBOX_COLUMN_ID=Id
OUTBOX_COLUMN_EVENT_ID=-
OUTBOX_COLUMN_AGGREGATE_TYPE=-
OUTBOX_COLUMN_AGGREGATE_ID=StreamId
OUTBOX_COLUMN_EVENT_TYPE=EventName
OUTBOX_COLUMN_PAYLOAD=Data
OUTBOX_COLUMN_CREATED_AT=OccurredOn
OUTBOX_COLUMN_PUBLISHED_AT=-
OUTBOX_PENDING=IsPublished=false
OUTBOX_PUBLISHED=IsPublished=true
# ROUTER_TOPIC={service}.events | {EventName}
`,
		},
		{
			"numeric status is left to the user",
			describe(t, "outbox", "id bigint | pk serial", "topic text | notnull", "key text", "value bytea | notnull", "state smallint | notnull default=0"),
			`OUTBOX_TABLE=public.outbox
OUTBOX_COLUMN_EVENT_ID=-
OUTBOX_COLUMN_AGGREGATE_TYPE=-
OUTBOX_COLUMN_AGGREGATE_ID=-
OUTBOX_COLUMN_EVENT_TYPE=-
OUTBOX_COLUMN_PAYLOAD=value
OUTBOX_COLUMN_PARTITION_KEY=key
OUTBOX_COLUMN_PUBLISHED_AT=-
OUTBOX_PENDING=state=0
# OUTBOX_PUBLISHED=state=1 | state=2
`,
		},
		{
			"partial index reveals the pending status",
			describe(t, "event_outbox", "seq bigint | identity unique", "id uuid | pk", "topic text | notnull",
				"payload text | notnull", "status text | notnull only=(status~=~'X'::text) seen=X,sent"),
			`OUTBOX_TABLE=public.event_outbox
OUTBOX_COLUMN_ID=seq
OUTBOX_COLUMN_EVENT_ID=id
OUTBOX_COLUMN_AGGREGATE_TYPE=-
OUTBOX_COLUMN_AGGREGATE_ID=-
OUTBOX_COLUMN_EVENT_TYPE=-
OUTBOX_COLUMN_PUBLISHED_AT=-
OUTBOX_PENDING=status=X
OUTBOX_PUBLISHED=status=sent
`,
		},
		{
			"business status is ignored",
			describe(t, "order_events", "id integer | pk serial", "order_id integer | notnull", "event_type text | notnull",
				"order_status text | notnull default='new'", "body jsonb | notnull", "sent_at timestamp without time zone"),
			`OUTBOX_TABLE=public.order_events
OUTBOX_COLUMN_EVENT_ID=-
OUTBOX_COLUMN_AGGREGATE_TYPE=-
OUTBOX_COLUMN_AGGREGATE_ID=-
OUTBOX_COLUMN_PAYLOAD=body
OUTBOX_COLUMN_PUBLISHED_AT=sent_at
# OUTBOX_COLUMN_PARTITION_KEY=order_id
# ROUTER_TOPIC={service}.events | {event_type}
`,
		},
		{
			"Debezium table",
			describe(t, "events_out", "id uuid | pk", "aggregatetype text | notnull", "aggregateid text | notnull", "type text | notnull", "payload jsonb"),
			`OUTBOX_TABLE=public.events_out
OUTBOX_COLUMN_EVENT_ID=-
OUTBOX_COLUMN_AGGREGATE_TYPE=aggregatetype
OUTBOX_COLUMN_AGGREGATE_ID=aggregateid
OUTBOX_COLUMN_EVENT_TYPE=type
OUTBOX_COLUMN_PUBLISHED_AT=-
# RELAY_AFTER_PUBLISH=delete | keep
# ROUTER_FORMAT=debezium
`,
		},
		{
			"abandoned rows are excluded",
			describe(t, "outbox_events", "id bigint | pk serial", "aggregate_type text | notnull", "aggregate_id text | notnull",
				"event_type text | notnull", "payload jsonb", "published_at timestamp with time zone",
				"failed boolean | notnull default=false", "abandoned_at timestamp with time zone", "failed_at timestamp with time zone"),
			`OUTBOX_TABLE=public.outbox_events
OUTBOX_COLUMN_EVENT_ID=-
OUTBOX_PENDING=published_at,failed=false,abandoned_at
# ROUTER_TOPIC={service}.{aggregate}.{event} | {service}.{aggregate} | events.{aggregate_type}
`,
		},
		{
			"non-English names and unique keys",
			describe(t, "outbox", "id bigint | pk serial", "chave text | notnull", "idempotency_key text | notnull", "event_key text | notnull unique",
				"payload jsonb", "criado_em timestamp with time zone | notnull", "enviado_em timestamp with time zone"),
			`OUTBOX_TABLE=public.outbox
OUTBOX_COLUMN_EVENT_ID=idempotency_key
OUTBOX_COLUMN_AGGREGATE_TYPE=-
OUTBOX_COLUMN_AGGREGATE_ID=-
OUTBOX_COLUMN_EVENT_TYPE=-
# OUTBOX_COLUMN_PUBLISHED_AT=enviado_em | -
# RELAY_AFTER_PUBLISH=delete | keep
# ROUTER_TOPIC={service}.events
`,
		},
		{
			"default name with unsuitable content",
			describe(t, "outbox", "id uuid | pk", "aggregate_type text | notnull", "aggregate_id text | notnull", "event_type text | notnull",
				"payload text | notnull", "headers text | seen=none", "topic integer", "processed_at timestamp with time zone"),
			`OUTBOX_TABLE=public.outbox
OUTBOX_COLUMN_EVENT_ID=-
OUTBOX_COLUMN_HEADERS=-
OUTBOX_COLUMN_TOPIC=-
OUTBOX_COLUMN_PUBLISHED_AT=processed_at
# ROUTER_TOPIC={service}.{aggregate}.{event} | {service}.{aggregate} | events.{aggregate_type}
`,
		},
	} {
		t.Run(c.name, func(t *testing.T) {
			g := Of(c.table)
			if got := formatSettings(g); got != c.want {
				t.Errorf("got\n%s\nwant\n%s\ncolumns %+v", got, c.want, g.Columns)
			}
			if len(g.Problems) > 0 {
				t.Errorf("problems %v", g.Problems)
			}
		})
	}
}

func TestTablesWithoutEvents(t *testing.T) {
	for _, c := range []struct {
		table Table
		want  string
	}{
		{describe(t, "jobs", "id bigint | pk serial", "queue text | notnull", "payload text | notnull", "attempts smallint | notnull", "reserved_at integer"), "job"},
		{describe(t, "outbox", "id bigint | pk serial", "record_type text | notnull", "record_id bigint | notnull", "published_at timestamp with time zone"),
			"a row points to a row of another table (record_type, record_id)"},
		{describe(t, "inbox_messages", "id uuid | pk", "payload jsonb | notnull"), "an inbox"},
		{describe(t, "outbox_dead_letter", "id uuid | pk", "payload jsonb | notnull", "letter_reason text"), "walrelay's own"},
		{describe(t, "outbox", "id uuid | pk", "code character varying(10)"), "no payload column"},
		{describe(t, "outbox", "id uuid | pk", "payload oid"), "large objects"},
		{func() Table { v := describe(t, "outbox", "id uuid", "payload jsonb"); v.Kind = "v"; return v }(), "a view"},
	} {
		if g := Of(c.table); !strings.Contains(g.Refused, c.want) || g.Settings != nil {
			t.Errorf("%s: refused with %q, settings %v; want %q", c.table.Name, g.Refused, g.Settings, c.want)
		}
	}
}

// An event store's stream becomes the key, and a NULL flag means pending.
func TestEventStreamAndNullFlag(t *testing.T) {
	table := describe(t, "events", "id bigint | pk serial", "stream text | notnull", "version integer | notnull",
		"type text | notnull", "data jsonb | notnull", "published boolean | default=false seen=false,NULL")
	table.Indexes = append(table.Indexes, Index{Columns: []string{"stream", "version"}, Unique: true})

	got := formatSettings(Of(table))
	for _, want := range []string{
		"OUTBOX_COLUMN_AGGREGATE_ID=stream\n",
		"OUTBOX_PENDING=published=false,published\n",
		"# ROUTER_TOPIC={service}.events | {type}\n",
	} {
		if !strings.Contains(got, want) {
			t.Errorf("got\n%s\nwhich lacks %s", got, want)
		}
	}
}

// Each problem comes with the SQL or the command that fixes it.
func TestProblems(t *testing.T) {
	g := Of(describe(t, "my outbox", "topic text | notnull", "payload jsonb | notnull"))
	if len(g.Problems) != 2 ||
		!strings.Contains(g.Problems[0].Fix, `ALTER TABLE "public"."my outbox" ADD COLUMN row_id bigint GENERATED ALWAYS AS IDENTITY UNIQUE`) ||
		g.Problems[1].Fix != "" || !strings.Contains(g.Problems[1].Text, "walrelay migrate mark") ||
		!strings.Contains(g.Problems[1].Text, "RELAY_EXISTING_ROWS=skip") {
		t.Errorf("problems %+v", g.Problems)
	}

	g = Of(describe(t, "outbox", "id bigint | notnull", "topic text | notnull", "payload jsonb | notnull", "sent boolean | notnull"))
	if len(g.Problems) != 1 || g.Problems[0].Fix != `CREATE UNIQUE INDEX CONCURRENTLY ON "public"."outbox" ("id")` {
		t.Errorf("problems %+v", g.Problems)
	}
}

// The first suggestion follows the timestamp column's name and the letter case of the known status.
func TestPublishedStatusSuggestions(t *testing.T) {
	table := describe(t, "outbox", "id bigint | pk serial", "topic text | notnull", "payload jsonb | notnull",
		"state text | notnull default='NEW'", "delivered_at timestamp with time zone")
	if got := formatSettings(Of(table)); !strings.Contains(got, "# OUTBOX_PUBLISHED=state=DELIVERED | state=PUBLISHED") {
		t.Errorf("without a constraint:\n%s", got)
	}

	// This constraint would reject setting the timestamp alone, so the status must be set too.
	table.Checks = []string{"CHECK (((state = 'dispatched'::text) = (delivered_at IS NOT NULL)))"}
	if got := formatSettings(Of(table)); !strings.Contains(got, "\nOUTBOX_PENDING=state=NEW\nOUTBOX_PUBLISHED=state=dispatched\n") {
		t.Errorf("with one:\n%s", got)
	}
}

func TestAmbiguousPayload(t *testing.T) {
	for _, typ := range []string{"jsonb", "bytea"} {
		g := Of(describe(t, "outbox", "id bigint | pk serial", "before "+typ, "after "+typ, "sent_at timestamp with time zone"))
		if !strings.Contains(g.Refused, "ambiguous (before, after)") || !strings.Contains(g.Refused, "OUTBOX_COLUMN_PAYLOAD") {
			t.Errorf("%s: refused with %q", typ, g.Refused)
		}
	}
}

func TestAllowedValues(t *testing.T) {
	for check, want := range map[string]string{
		`CHECK ((status = ANY (ARRAY['PENDING'::text, 'it''s sent'::text])))`:                              "PENDING|it's sent",
		`CHECK (((status)::text = ANY ((ARRAY['A'::character varying, 'B'::character varying])::text[])))`: "A|B",
		`CHECK ((state = ANY (ARRAY[0, 1, '-1'::integer])))`:                                               "0|1|-1",
		`CHECK (((status = 'a'::text) OR (status = 'b'::text)))`:                                           "a|b",
		`CHECK ((retry >= 0))`:            "",
		`CHECK ((char_length(name) = 3))`: "",
	} {
		if got := strings.Join(AllowedValues(check), "|"); got != want {
			t.Errorf("%s: %q, want %q", check, got, want)
		}
	}
}

// If the writer's own timestamp were taken for published_at, every event would be skipped.
func TestTimeThatTheWriterMaySet(t *testing.T) {
	const setting = "OUTBOX_COLUMN_PUBLISHED_AT="
	for _, c := range []struct {
		columns []string
		want    string
	}{
		{[]string{"ProducedAtUtc timestamp | seen=a,b"}, "# " + setting + "ProducedAtUtc | -"},
		{[]string{"event_emitted_at timestamp | seen=a"}, "# " + setting + "event_emitted_at | -"},
		{[]string{"produced_at timestamp | seen=a", "processed_at timestamp | seen=NULL"}, "# " + setting + "produced_at | processed_at | -"},
		{[]string{"produced_at timestamp | seen=a", "archived_at timestamp | only=(archived_at~IS~NULL)"}, "# " + setting + "produced_at | archived_at | -"},
		{[]string{"produced_at timestamp | seen=a", "sent boolean | notnull"}, "# " + setting + "produced_at | -"},
		{[]string{"produced_at timestamp | seen=a", "status text | notnull default='pending' seen=produced"}, "# " + setting + "produced_at | -"},
		{[]string{"produced_at timestamp | seen=a", "sent boolean | notnull", "published_at timestamp | notnull"}, setting + "produced_at"},
		{[]string{"produced_at timestamp | seen=a", "published_at timestamp | notnull"}, setting + "produced_at"},
		{[]string{"produced_at timestamp"}, setting + "produced_at"},
		{[]string{"produced_at timestamp | seen=a,NULL"}, setting + "produced_at"},
		{[]string{"emitted_at timestamp | seen=a only=(emitted_at~IS~NULL)"}, setting + "emitted_at"},
		{[]string{"sent_at timestamp | seen=a"}, setting + "sent_at"},
	} {
		got := formatSettings(Of(describe(t, "outbox", append(c.columns, "id bigint | pk serial", "payload jsonb")...)))
		if !strings.Contains(got, "\n"+c.want+"\n") {
			t.Errorf("%q: got\n%s\nwhich lacks %s", c.columns, got, c.want)
		}
	}
}

// A NULL aggregate id makes a row undecodable.
func TestAggregateIDWithoutValues(t *testing.T) {
	for _, c := range []struct {
		columns []string
		want    string // "" is the default, aggregate_id
	}{
		{[]string{"source_id bigint | seen=NULL", "message_key text | seen=a"}, "-"},
		{[]string{"source_id bigint | seen=NULL,1", "message_key text | seen=a,b"}, "source_id"},
		{[]string{"source_id bigint | seen=NULL", "message_key text | seen=NULL"}, "source_id"}, // newer rows may have only source_id
		{[]string{"source_id bigint | seen=NULL,NULL", "message_key text | seen=a,NULL"}, "source_id"},
		{[]string{"source_id bigint | seen=NULL", "message_key text | seen=a", "topic text | notnull seen=a"}, "source_id"},
		{[]string{"source_id bigint", "message_key text"}, "source_id"},
		{[]string{"source_id bigint | seen=NULL"}, "source_id"},
		{[]string{"source_id bigint | seen=NULL", "message_key text | unique seen=a"}, "source_id"},
		{[]string{"aggregate_id text | seen=NULL", "message_key text | seen=a"}, ""},
	} {
		got := ""
		for _, s := range Of(describe(t, "outbox", append(c.columns, "id bigint | pk serial", "payload jsonb")...)).Settings {
			if s.Name == "OUTBOX_COLUMN_AGGREGATE_ID" {
				got = s.Value
			}
		}
		if got != c.want {
			t.Errorf("%q: the aggregate id is %q, want %q", c.columns, got, c.want)
		}
	}
}
