package migrations

import (
	"fmt"
	"strings"
	"testing"

	"walrelay/checkpoint"
	"walrelay/outbox"
)

func TestUnmappedColumnsAreNotCreated(t *testing.T) {
	t.Parallel()
	for _, partitioned := range []bool{false, true} {
		conn := database(t).Connect(t)
		o := defaults(t)
		o.Partitioned = partitioned
		o.Functions = true
		o.After = checkpoint.Delete
		c := &o.Columns
		c.AggregateType = "-"
		c.Headers = "-"
		c.Topic = "-"
		c.PartitionKey = "-"
		c.PublishedAt = "-"

		for range 2 {
			if _, err := Up(t.Context(), conn, o); err != nil {
				t.Fatalf("partitioned=%v: %v", partitioned, err)
			}
		}
		expect(t, conn, `select string_agg(attname, ' ' order by attnum) from pg_attribute where attrelid = 'outbox'::regclass and attnum > 0`,
			"id event_id aggregate_id event_type payload created_at")
		exec(t, conn, `select outbox_append('Order', 42, 'Created', '{}')`)
	}
}

func TestLayoutsRequireTheirColumns(t *testing.T) {
	t.Parallel()
	conn := database(t).Connect(t)
	for setting, configure := range map[string]func(*Options){
		"OUTBOX_COLUMN_CREATED_AT":            func(o *Options) { o.Partitioned, o.Columns.CreatedAt = true, "-" },
		"OUTBOX_COLUMN_PUBLISHED_AT":          func(o *Options) { o.HOT, o.Columns.PublishedAt = true, "-" },
		`OUTBOX_COLUMN_PAYLOAD cannot be "-"`: func(o *Options) { o.Columns.Payload = "-" },
	} {
		o := defaults(t)
		configure(&o)
		_, upErr := Up(t.Context(), conn, o)
		_, printErr := Print(o)
		if !strings.Contains(fmt.Sprint(upErr), setting) || !strings.Contains(fmt.Sprint(printErr), setting) {
			t.Errorf("got %v and %v, want errors that name %s", upErr, printErr, setting)
		}
	}
}

func TestNewTableFollowsTheMappings(t *testing.T) {
	t.Parallel()
	const rest = "created_at event_id id published_at"
	for name, c := range map[string]struct {
		configure func(*outbox.Columns)
		want      string // the columns other than rest
	}{
		"fields of standard columns": {
			func(c *outbox.Columns) {
				c.PartitionKey = "payload.customer"
				c.Topic = "headers." + strings.Repeat("x", 70)
			},
			"aggregate_id:text aggregate_type:text event_type:text headers:jsonb payload:json",
		},
		"fields of other columns": {
			func(c *outbox.Columns) {
				c.Payload = "message.body"
				c.Headers = "message.headers"
				c.EventType = "meta.type"
				c.AggregateType = "meta.of.type"
			},
			"aggregate_id:text message:json meta:jsonb partition_key:text topic:text",
		},
		"shared columns": {
			func(c *outbox.Columns) {
				c.PartitionKey = "event_type"
				c.Topic = "aggregate_type"
				c.AggregateID = "event_id"
			},
			"aggregate_type:text event_type:text headers:jsonb payload:json",
		},
	} {
		for _, partitioned := range []bool{false, true} {
			t.Run(fmt.Sprint(name, " partitioned ", partitioned), func(t *testing.T) {
				t.Parallel()
				conn := database(t).Connect(t)
				o := defaults(t)
				o.Partitioned = partitioned
				o.Functions = true
				o.Payload = "json"
				c.configure(&o.Columns)

				for range 2 { // the second call checks the table as the relay does
					if _, err := Up(t.Context(), conn, o); err != nil {
						t.Fatal(err)
					}
				}
				expect(t, conn, `select string_agg(attname || ':' || atttypid::regtype, ' ' order by attname) from pg_attribute
					where attrelid = 'outbox'::regclass and attnum > 0 and attname <> all (string_to_array('`+rest+`', ' '))`, c.want)
			})
		}
	}
}

func TestNewTableIsRefusedIfTheRelayWouldRefuseIt(t *testing.T) {
	t.Parallel()
	conn := database(t).Connect(t)
	o := defaults(t)
	o.Columns.PartitionKey = "id.customer"
	if _, err := Up(t.Context(), conn, o); !strings.Contains(fmt.Sprint(err), "OUTBOX_COLUMN_PARTITION_KEY") {
		t.Errorf("got %v, want an error that names the setting", err)
	}
	expect(t, conn, `select (to_regclass('outbox') is null)::text`, "true")
}

func TestNotesAboutMappedColumns(t *testing.T) {
	t.Parallel()
	conn := database(t).Connect(t)
	o := defaults(t)
	o.Columns.PartitionKey = "payload.customer"
	o.Pending = "status=NEW"
	o.Published = "status=SENT"
	for _, want := range []string{`has no column "status"`, `has a column named "payload.customer"`} {
		steps, err := Up(t.Context(), conn, o)
		if err != nil {
			t.Fatal(err)
		}
		if notes := steps[0].Notes; len(notes) != 1 || !strings.Contains(notes[0], want) {
			t.Errorf("got the notes %q, want %q", notes, want)
		}
		exec(t, conn, `alter table outbox add if not exists status text, add if not exists "payload.customer" text`)
	}
}
