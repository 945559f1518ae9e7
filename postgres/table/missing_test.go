package table

import (
	"strings"
	"testing"

	"walrelay/decoder"
	"walrelay/outbox"
)

func TestUnknownColumns(t *testing.T) {
	var info Info
	for _, name := range []string{"id", "event_id", "aggregate_id", "tenant_id", "payload", "created_at", "Sent On", "a.b"} {
		info.Columns = append(info.Columns, decoder.Column{Name: name})
	}

	const noSuggestion = "correct the name"
	for _, c := range []struct {
		columns        outbox.Columns
		column, remedy string // empty if there is no warning
	}{
		{columns: outbox.Columns{Headers: "headers", Topic: "topic", PartitionKey: "partition_key", PublishedAt: "published_at"}},
		{columns: outbox.Columns{Attempts: "attempts", Error: "error"}},
		{columns: outbox.Columns{Headers: "-", Topic: "-", PartitionKey: "-", CreatedAt: "-", PublishedAt: "-", Attempts: "-", Error: "-"}},
		{columns: outbox.Columns{PartitionKey: "tenant_id", Headers: "payload.any.field", Topic: "a.b.c", Error: "a.b"}},
		{outbox.Columns{PartitionKey: "tenat_id"}, "tenat_id", "set OUTBOX_COLUMN_PARTITION_KEY=tenant_id "},
		{outbox.Columns{PartitionKey: "TenantId"}, "TenantId", "set OUTBOX_COLUMN_PARTITION_KEY=tenant_id "},
		{outbox.Columns{Topic: "tenant"}, "tenant", "set OUTBOX_COLUMN_TOPIC=tenant_id "},
		{outbox.Columns{Headers: "paylod.meta.headers"}, "paylod", "set OUTBOX_COLUMN_HEADERS=payload.meta.headers "},
		{outbox.Columns{Topic: "headers.topic"}, "headers", noSuggestion},
		{outbox.Columns{CreatedAt: "created.at"}, "created.at", "set OUTBOX_COLUMN_CREATED_AT=created_at "},
		{outbox.Columns{PublishedAt: "sent_on"}, "sent_on", "set OUTBOX_COLUMN_PUBLISHED_AT='Sent On' "},
		{outbox.Columns{PartitionKey: "parent_id", EventID: "event_id", Topic: "tenant_id"}, "parent_id", noSuggestion},
		{outbox.Columns{PartitionKey: "agregate_id", AggregateID: "aggregate_id"}, "agregate_id", "set OUTBOX_COLUMN_PARTITION_KEY=aggregate_id "},
		{outbox.Columns{Topic: "paylod.topic", Payload: "payload"}, "paylod", "set OUTBOX_COLUMN_TOPIC=payload.topic "},
		{outbox.Columns{PublishedAt: "relayed"}, "relayed", noSuggestion},
		{outbox.Columns{Attempts: "n"}, "n", noSuggestion},
		{outbox.Columns{Error: "payload.error"}, "payload.error", noSuggestion},
	} {
		got := (&Outbox{Columns: c.columns}).UnknownColumns(info)
		switch {
		case c.column == "" && len(got) == 0:
		case len(got) != 1, !strings.Contains(got[0].Warning, `column "`+c.column+`"`), !strings.HasPrefix(got[0].Remedy, c.remedy):
			t.Errorf("%+v: got %q, want the column %q and %q", c.columns, got, c.column, c.remedy)
		}
	}
}
