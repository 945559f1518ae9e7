package outbox_test

import (
	"encoding/json"
	"testing"

	"github.com/jackc/pgx/v5"

	"walrelay/outbox"
	"walrelay/test/harness"
)

type order struct {
	ID    int    `json:"id"`
	Total string `json:"total"`
	Items []int  `json:"items"`
}

// These benchmarks alternate between an append and the equivalent plain statement, so that both run
// under the same load:
//
//	go test ./outbox -run '^$' -bench . -benchtime 2000x
//
// The metric "x-bare" is the append's median duration divided by the plain statement's.
func BenchmarkAppend(b *testing.B) {
	conn := benchTable(b)
	events := appender(b)
	payload := order{42, "9.90", []int{1, 2, 3}}
	harness.Compare(b, func() error {
		text, err := json.Marshal(payload)
		if err != nil {
			return err
		}
		_, err = conn.Exec(b.Context(), `INSERT INTO "public"."outbox" (event_id, aggregate_type, aggregate_id, event_type, payload) VALUES ($1, $2, $3, $4, $5)`,
			[16]byte(outbox.NewID()), "Order", "42", "OrderCreated", string(text))
		return err
	}, func() error {
		_, err := events.Append(b.Context(), conn, outbox.Draft{AggregateType: "Order", AggregateID: "42", EventType: "OrderCreated", Payload: payload})
		return err
	})
}

func BenchmarkAppendAll1000(b *testing.B) {
	conn := benchTable(b)
	events := appender(b)
	drafts := orderDrafts(1000)
	harness.Compare(b, func() error {
		_, err := conn.CopyFrom(b.Context(), pgx.Identifier{"public", "outbox"}, []string{"event_id", "aggregate_type", "aggregate_id", "event_type", "payload"},
			pgx.CopyFromSlice(len(drafts), func(i int) ([]any, error) {
				text, err := json.Marshal(drafts[i].Payload)
				return []any{[16]byte(outbox.NewID()), "Order", "42", "OrderCreated", text}, err
			}))
		return err
	}, func() error {
		_, err := events.AppendAll(b.Context(), conn, drafts)
		return err
	})
}

func benchTable(b *testing.B) *pgx.Conn {
	db := harness.Postgres(b).Database(b)
	db.Exec(b, table)
	return db.Connect(b)
}

// A volatile default keeps COPY from inserting rows in batches. The baseline is AppendAll on a table whose created_at defaults to now().
func BenchmarkClockTimestampInAppendAll1000(b *testing.B) {
	events := appender(b)
	drafts := orderDrafts(1000)
	appendTo := func(conn *pgx.Conn) func() error {
		return func() error {
			_, err := events.AppendAll(b.Context(), conn, drafts)
			return err
		}
	}

	baseline := benchTable(b)
	if _, err := baseline.Exec(b.Context(), "ALTER TABLE outbox ALTER created_at SET DEFAULT now()"); err != nil {
		b.Fatal(err)
	}
	harness.Compare(b, appendTo(baseline), appendTo(benchTable(b)))
}

func orderDrafts(n int) []outbox.Draft {
	drafts := make([]outbox.Draft, n)
	for i := range drafts {
		drafts[i] = outbox.Draft{AggregateType: "Order", AggregateID: "42", EventType: "OrderCreated", Payload: order{i, "9.90", []int{1, 2, 3}}}
	}
	return drafts
}
