package outbox_test

import (
	"database/sql"
	"encoding/json"
	"os"
	"slices"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5"
	_ "github.com/jackc/pgx/v5/stdlib"
	"go.opentelemetry.io/otel/propagation"
	"go.opentelemetry.io/otel/trace"

	"walrelay/outbox"
	"walrelay/test/harness"
)

func TestMain(m *testing.M) { os.Exit(harness.Run(m)) }

const table = `CREATE TABLE outbox (id bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY, event_id uuid NOT NULL UNIQUE, aggregate_type text NOT NULL,
	aggregate_id text NOT NULL, event_type text NOT NULL, payload jsonb, headers jsonb, topic text, ` +
	`partition_key text, created_at timestamptz NOT NULL DEFAULT clock_timestamp())`

func appender(t testing.TB) *outbox.Appender {
	t.Helper()
	events, err := outbox.NewAppender(outbox.Config{})
	if err != nil {
		t.Fatal(err)
	}
	return events
}

// Every method preserves every kind of payload in every column type.
func TestPayloadsAreStoredUnchanged(t *testing.T) {
	const quoted = `{"path": "C:\\x\ny", "it's": "ü"}` // JSON text that contains backslashes
	value := map[string]string{"path": `C:\x`}
	const marshalled = `{"path":"C:\\x"}`
	for column, read := range map[string]string{"jsonb": `payload::text`, "json": `payload::text`, "text": `payload`, "bytea": `convert_from(payload, 'UTF8')`} {
		t.Run(column, func(t *testing.T) {
			db := harness.Postgres(t).Database(t)
			db.Exec(t, strings.Replace(table, "jsonb", column, 1))
			conn := db.Connect(t)
			pool, err := sql.Open("pgx", db.URL())
			if err != nil {
				t.Fatal(err)
			}
			defer pool.Close()

			events := appender(t)
			for _, c := range []struct {
				events  *outbox.Appender
				payload any
				want    string
			}{
				{events, value, marshalled},
				{events, quoted, quoted},
				{events, json.RawMessage(quoted), quoted},
				{events, []byte(quoted), quoted},
				{events.Encoding(json.Marshal), value, marshalled},
			} {
				draft := outbox.Draft{AggregateType: "a", AggregateID: "1", EventType: "e", Payload: c.payload}
				one, err := c.events.Append(t.Context(), conn, draft)
				if err != nil {
					t.Fatalf("Append of %T: %v", c.payload, err)
				}

				all, err := c.events.AppendAll(t.Context(), conn, []outbox.Draft{draft})
				if err != nil {
					t.Fatalf("AppendAll of %T: %v", c.payload, err)
				}

				oneSQL, err := c.events.AppendSQL(t.Context(), pool, draft)
				if err != nil {
					t.Fatalf("AppendSQL of %T: %v", c.payload, err)
				}

				allSQL, err := c.events.AppendAllSQL(t.Context(), pool, []outbox.Draft{draft})
				if err != nil {
					t.Fatalf("AppendAllSQL of %T: %v", c.payload, err)
				}

				want := c.want
				if column == "jsonb" {
					want = db.Text(t, `SELECT ('`+strings.ReplaceAll(want, `'`, `''`)+`')::jsonb::text`)
				}

				for _, id := range []outbox.EventID{one, all[0], oneSQL, allSQL[0]} {
					if got := db.Text(t, `SELECT `+read+` FROM outbox WHERE event_id = '`+id.String()+`'`); got != want {
						t.Errorf("%T is written as %s, want %s", c.payload, got, want)
					}
				}
			}
		})
	}
}

// A large mixed batch is written in order, or not at all if one event is invalid.
func TestAppendAll(t *testing.T) {
	db := harness.Postgres(t).Database(t)
	conn := db.Connect(t)
	pool, err := sql.Open("pgx", db.URL())
	if err != nil {
		t.Fatal(err)
	}
	defer pool.Close()

	db.Exec(t, table)
	events := appender(t)
	var drafts []outbox.Draft
	for i := range 1500 {
		d := outbox.Draft{AggregateType: "Order", AggregateID: string(rune('a' + i%26)), EventType: "Created", Payload: map[string]int{"n": i}}
		if i%2 == 0 {
			d.Topic = "t"
			d.PartitionKey = "k"
			d.Headers = map[string]string{"h": `"`}
		}
		drafts = append(drafts, d)
	}

	for name, write := range map[string]func(drafts []outbox.Draft) ([]outbox.EventID, error){
		"AppendAll": func(drafts []outbox.Draft) (ids []outbox.EventID, err error) {
			err = pgx.BeginFunc(t.Context(), conn, func(tx pgx.Tx) error { ids, err = events.AppendAll(t.Context(), tx, drafts); return err })
			return ids, err
		},
		"AppendAllSQL": func(drafts []outbox.Draft) ([]outbox.EventID, error) {
			tx, err := pool.BeginTx(t.Context(), nil)
			if err != nil {
				return nil, err
			}
			defer tx.Rollback()

			ids, err := events.AppendAllSQL(t.Context(), tx, drafts)
			if err != nil {
				return nil, err
			}
			return ids, tx.Commit()
		},
	} {
		t.Run(name, func(t *testing.T) {
			db.Exec(t, `TRUNCATE outbox`)
			ids, err := write(drafts)
			if err != nil {
				t.Fatal(err)
			}

			var text []string
			for _, id := range ids {
				text = append(text, id.String())
			}

			written := strings.Split(db.Text(t, `SELECT string_agg(event_id::text, ' ' ORDER BY (payload->>'n')::int) FROM outbox`), " ")
			if !slices.Equal(text, written) {
				t.Errorf("%d ids, %d rows: they are not the same", len(text), len(written))
			}
			if got := db.Text(t,
				`SELECT count(*) || ' ' || count(topic) || ' ' || count(partition_key) || ' ' || count(*) FILTER (WHERE headers = '{"h": "\""}') `+
					`FROM outbox`); got != "1500 750 750 750" {
				t.Errorf("rows, topics, keys, headers: %s", got)
			}
			if got := db.Text(t,
				`SELECT count(*) FROM (SELECT (payload->>'n')::int - lag((payload->>'n')::int) OVER (ORDER BY id) AS step FROM outbox) s WHERE step <> 1`); got != "0" {
				t.Errorf("%s rows are out of order", got)
			}

			bad := slices.Clone(drafts)
			bad[1200].Payload = "no JSON"
			if _, err := write(bad); err == nil || !strings.Contains(err.Error(), "invalid input syntax for type json") {
				t.Errorf("a payload that is not JSON: %v", err)
			}

			bad[1200].AggregateID = ""
			if _, err := write(bad); err == nil || !strings.Contains(err.Error(), "append event 1201 of 1500") {
				t.Errorf("an event without an aggregate: %v", err)
			}
			if ids, err := write(nil); err != nil || len(ids) != 0 {
				t.Errorf("no events: %v, %v", ids, err)
			}
			if got := db.Text(t, `SELECT count(*) FROM outbox`); got != "1500" {
				t.Errorf("%s rows: a rejected batch was partly written", got)
			}
		})
	}
}

func TestTraced(t *testing.T) {
	db := harness.Postgres(t).Database(t)
	db.Exec(t, table)
	ctx := trace.ContextWithSpanContext(t.Context(), trace.NewSpanContext(trace.SpanContextConfig{
		TraceID: trace.TraceID{15: 1}, SpanID: trace.SpanID{7: 2}, TraceFlags: trace.FlagsSampled}))
	events := outbox.Traced(appender(t), propagation.TextMapPropagator(propagation.TraceContext{}))
	draft := outbox.Draft{AggregateType: "a", AggregateID: "1", EventType: "e", Headers: map[string]string{"tenant": "7"}}
	if _, err := events.Append(ctx, db.Connect(t), draft); err != nil {
		t.Fatal(err)
	}

	const want = `{"tenant": "7", "traceparent": "00-00000000000000000000000000000001-0000000000000002-01"}`
	if got := db.Text(t, `SELECT headers::text FROM outbox`); got != want || len(draft.Headers) != 1 {
		t.Errorf("headers %s, want %s; the draft has %v", got, want, draft.Headers)
	}

	// Without a span there is nothing to add.
	if _, err := events.AppendAll(t.Context(), db.Connect(t), []outbox.Draft{{AggregateType: "a", AggregateID: "1", EventType: "e"}}); err != nil {
		t.Fatal(err)
	}
	if got := db.Text(t, `SELECT count(*) FROM outbox WHERE headers IS NULL`); got != "1" {
		t.Errorf("%s events have no headers", got)
	}
}

func TestAppendedRowsArePending(t *testing.T) {
	db := harness.Postgres(t).Database(t)
	db.Exec(t, table+`; CREATE TYPE state AS ENUM ('NEW', 'RETRY'); ALTER TABLE outbox ADD status state, ADD sent bool, ADD step int, ADD note text DEFAULT 'x'`)
	conn := db.Connect(t)
	pool, err := sql.Open("pgx", db.URL())
	if err != nil {
		t.Fatal(err)
	}
	defer pool.Close()

	events, err := outbox.NewAppender(outbox.Config{Pending: "status=NEW,status=RETRY,sent=false,step=1,note,aggregate_type=a"})
	if err != nil {
		t.Fatal(err)
	}

	d := outbox.Draft{AggregateType: "a", AggregateID: "1", EventType: "e", Topic: "t"}
	var errs [4]error
	_, errs[0] = events.Append(t.Context(), conn, d)
	_, errs[1] = events.AppendSQL(t.Context(), pool, d)
	_, errs[2] = events.AppendAll(t.Context(), conn, []outbox.Draft{d, d})
	_, errs[3] = events.AppendAllSQL(t.Context(), pool, []outbox.Draft{d, d})
	if got := db.Text(t, `SELECT count(*) FROM outbox WHERE status = 'NEW' AND NOT sent AND step = 1 AND note IS NULL`); got != "6" {
		t.Errorf("%s rows are pending, want 6; errors: %v", got, errs)
	}
}
