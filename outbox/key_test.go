package outbox_test

import (
	"database/sql"
	"encoding/hex"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/stdlib"

	"walrelay/outbox"
	"walrelay/test/harness"
)

// Every method stores a key unchanged, whether or not the driver knows the type of the column.
func TestPartitionKeysAreStoredUnchanged(t *testing.T) {
	db := harness.Postgres(t).Database(t)
	db.Exec(t, `CREATE DOMAIN bytes AS bytea; CREATE DOMAIN name_part AS text NOT NULL; CREATE TYPE mood AS ENUM ('ok', 'a\b')`)
	text := []string{"plain", "größe", `a\\b`, `a\b`, `\101`, `\x41`, `\x`, `'"`, ""}
	binary := append([]string{"a\x00b", "\xff\xfe"}, text...)
	const column = `it's \key`
	events, err := outbox.NewAppender(outbox.Config{Columns: outbox.Columns{PartitionKey: column}})
	if err != nil {
		t.Fatal(err)
	}

	for typ, keys := range map[string][]string{
		"bytea": binary, "bytes": binary, "text": text, "varchar(8)": text, "mood": {"ok", `a\b`},
		"integer": {"42"}, "uuid": {"a0eebc99-9c0b-4ef8-bb6d-6bb9bd380a11"},
	} {
		db.Exec(t, "DROP TABLE IF EXISTS outbox; "+table+`; ALTER TABLE outbox DROP partition_key, ADD "`+column+`" `+typ+", ALTER event_type TYPE name_part")
		stored := `convert_to("` + column + `"::text, 'UTF8')`
		if strings.HasPrefix(typ, "byte") {
			stored = `"` + column + `"`
		}

		var drafts []outbox.Draft
		var want []string
		for _, key := range keys {
			drafts = append(drafts, outbox.Draft{AggregateType: "a", AggregateID: "1", EventType: "e", PartitionKey: key, Topic: "t"})
			want = append(want, hex.EncodeToString([]byte(key)))
		}

		for _, mode := range []pgx.QueryExecMode{pgx.QueryExecModeCacheStatement, pgx.QueryExecModeSimpleProtocol} {
			config, err := pgx.ParseConfig(db.URL())
			if err != nil {
				t.Fatal(err)
			}

			config.DefaultQueryExecMode = mode
			conn, err := pgx.ConnectConfig(t.Context(), config)
			if err != nil {
				t.Fatal(err)
			}

			pool := sql.OpenDB(stdlib.GetConnector(*config))
			check := func(method string, err error) {
				var got string
				if err := conn.QueryRow(t.Context(), `WITH d AS (DELETE FROM outbox RETURNING *) SELECT coalesce(string_agg(coalesce(encode(`+
					stored+`, 'hex'), ''), ' ' ORDER BY id), '') FROM d`).Scan(&got); err != nil {
					t.Fatal(err)
				}
				if err != nil || got != strings.Join(want, " ") {
					t.Errorf("%s, %s, %s: stored %s, want %s; error %v", typ, mode, method, got, want, err)
				}
			}

			each := func(write func(outbox.Draft) (outbox.EventID, error)) (last error) {
				for _, d := range drafts {
					if _, err := write(d); err != nil {
						last = err
					}
				}
				return last
			}
			check("Append", each(func(d outbox.Draft) (outbox.EventID, error) { return events.Append(t.Context(), conn, d) }))
			check("AppendSQL", each(func(d outbox.Draft) (outbox.EventID, error) { return events.AppendSQL(t.Context(), pool, d) }))

			_, err = events.AppendAll(t.Context(), conn, drafts)
			check("AppendAll", err)
			_, err = events.AppendAllSQL(t.Context(), pool, drafts)
			check("AppendAllSQL", err)
			pool.Close()
			conn.Close(t.Context())
		}
	}
}
