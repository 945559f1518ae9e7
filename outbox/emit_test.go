package outbox_test

import (
	"database/sql"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5/pgconn"
	"github.com/twmb/franz-go/pkg/kgo"
	"go.opentelemetry.io/otel/propagation"
	"go.opentelemetry.io/otel/trace"

	"walrelay/migrations"
	"walrelay/outbox"
	"walrelay/test/integration/fixture"
)

// Emit and EmitSQL give the same Kafka record as Append, for every payload and column type.
func TestEmitPublishesWhatAppendDoes(t *testing.T) {
	for _, column := range []string{"jsonb", "json", "text", "bytea"} {
		t.Run(column, func(t *testing.T) { testEmit(t, column) })
	}
}

func testEmit(t *testing.T, column string) {
	f := fixture.New(t, fixture.Payload(column), fixture.Set("REPLICATION_MESSAGE_PREFIX", "outbox"), fixture.Set("RELAY_AFTER_PUBLISH", "keep"),
		fixture.Set("RELAY_KEEP_DEAD_LETTERS", "true"), fixture.Set("KAFKA_TOPIC_PARTITIONS", "1"))
	conn := f.DB.Connect(t)
	cfg := f.Config(t)
	o := migrations.Options{Table: f.Table, Columns: cfg.Outbox.Columns, Publication: cfg.Replication.Publication, Slot: f.Slot, MessagePrefix: "outbox"}
	if _, err := migrations.Up(t.Context(), conn, o); err != nil {
		t.Fatal(err)
	}

	pool, err := sql.Open("pgx", f.DB.URL()+"&default_query_exec_mode=simple_protocol")
	if err != nil {
		t.Fatal(err)
	}
	defer pool.Close()

	span := trace.NewSpanContext(trace.SpanContextConfig{TraceID: trace.TraceID{1}, SpanID: trace.SpanID{2}})
	ctx := trace.ContextWithSpanContext(t.Context(), span)
	events := outbox.Traced(appender(t), propagation.TextMapPropagator(propagation.TraceContext{})).
		Encoding(func(v any) ([]byte, error) { return json.MarshalIndent(v, "", " ") })

	draft := outbox.Draft{AggregateType: "Order", AggregateID: "1", EventType: "OrderPlaced"}
	_, err = events.Emit(ctx, conn, draft)
	if pg, ok := errors.AsType[*pgconn.PgError](err); !ok || pg.Code != "55000" {
		t.Fatalf("Emit without a slot: %v", err)
	}
	f.Relay(t).Ready(t)

	const document = `{"path":  "C:\\x\ny", "it's": "ü", "unset": null}`
	payloads := []any{nil, []byte(nil), document, json.RawMessage(document), []byte(document), map[string]any{"a": nil}}
	payloads = append(payloads, map[string][]any{"text": {"", " null\n"}, "bytea": {[]byte{}, []byte{0, 0xff}}}[column]...)
	for i, payload := range payloads {
		draft.ID = outbox.EventID{}
		draft.Payload = payload
		if i == 2 {
			draft.Headers = map[string]string{"tenant": `"eu"`}
			draft.PartitionKey = "key"
			draft.Topic = f.Service + ".order.placed"
		}

		draft.ID, err = events.Emit(ctx, conn, draft)
		if err != nil {
			t.Fatalf("Emit of %#v: %v", payload, err)
		}
		if _, err := events.EmitSQL(ctx, pool, draft); err != nil {
			t.Fatalf("EmitSQL of %#v: %v", payload, err)
		}
		if _, err := events.Append(ctx, conn, draft); err != nil {
			t.Fatal(err)
		}
	}

	f.More(t, 3*len(payloads))
	for three := range slices.Chunk(f.Consumer(t).Records(), 3) {
		want := describe(three[2])
		if describe(three[0]) != want || describe(three[1]) != want || !strings.Contains(want, span.TraceID().String()) {
			t.Errorf("Emit:    %s\nEmitSQL: %s\nAppend:  %s", describe(three[0]), describe(three[1]), want)
		}
	}
}

// describe prints a record without the headers that depend on when it was committed.
func describe(r *kgo.Record) string {
	headers := slices.DeleteFunc(slices.Clone(r.Headers), func(h kgo.RecordHeader) bool { return h.Key == "created_at" || h.Key == "position" })
	return fmt.Sprintf("%s %q %q tombstone=%t %q", r.Topic, r.Key, r.Value, r.Value == nil, headers)
}
