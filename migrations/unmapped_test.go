package migrations

import (
	"fmt"
	"strings"
	"testing"

	"walrelay/checkpoint"
)

func TestUnmappedColumnsAreNotCreated(t *testing.T) {
	t.Parallel()
	for _, partitioned := range []bool{false, true} {
		conn, o := database(t).Connect(t), defaults(t)
		o.Partitioned, o.Functions, o.After = partitioned, true, checkpoint.Delete
		c := &o.Columns
		c.AggregateType, c.Headers, c.Topic, c.PartitionKey, c.PublishedAt = "-", "-", "-", "-", "-"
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
		"OUTBOX_COLUMN_CREATED_AT":   func(o *Options) { o.Partitioned, o.Columns.CreatedAt = true, "-" },
		"OUTBOX_COLUMN_PUBLISHED_AT": func(o *Options) { o.HOT, o.Columns.PublishedAt = true, "-" },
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
