package postgres_test

import (
	"errors"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"walrelay/postgres"
	"walrelay/test/harness"
)

func TestBatchIsOneTransactionThatLeavesNoSetting(t *testing.T) {
	conn := harness.Postgres(t).Database(t).Connect(t)
	b := &postgres.Batch{Conn: conn, Combine: true}
	const sql = "SELECT now(), nullif($1::text, 'null')"
	first := b.Query(t.Context(), sql, "")
	empty := b.Query(t.Context(), "SELECT WHERE false")
	second := b.Query(t.Context(), sql, "null")
	var began [2]time.Time
	var text [2]*string
	var timeout string
	if err := errors.Join(first.Scan(&began[0], &text[0]), conn.QueryRow(t.Context(), "SHOW lock_timeout").Scan(&timeout)); err != nil {
		t.Fatal(err)
	}
	if err := empty.Scan(); !errors.Is(err, pgx.ErrNoRows) {
		t.Errorf("empty result: got %v", err)
	}
	if err := second.Scan(&began[1], &text[1]); err != nil {
		t.Fatal(err)
	}
	if !began[0].Equal(began[1]) || text[0] == nil || text[1] != nil || timeout != "0" {
		t.Errorf("got transactions at %v, the texts %v and lock_timeout %q", began, text, timeout)
	}
}

func TestErrorInBatchBelongsToItsQuery(t *testing.T) {
	conn := harness.Postgres(t).Database(t).Connect(t)
	for sql, code := range map[string]string{"SELECT 1 FROM missing": "42P01", "SELECT 1 / n FROM generate_series(-1, 0) n": "22012"} {
		for failing := range 3 {
			b := &postgres.Batch{Conn: conn, Combine: true}
			var queries [3]*postgres.Queued
			for i := range queries {
				if i == failing {
					queries[i] = b.Query(t.Context(), sql)
				} else {
					queries[i] = b.Query(t.Context(), "SELECT $1::int", i)
				}
			}

			for i, q := range queries {
				got := -1
				if err := q.Scan(&got); i == failing && !postgres.HasCode(err, code) || i != failing && (err != nil || got != i) {
					t.Errorf("%q as query %d: query %d returned %d and error %v", sql, failing, i, got, err)
				}
			}
		}
	}
}

// The migration could otherwise deadlock with the batch, and be chosen as the victim.
func TestBatchHoldsNoLockWhileItWaits(t *testing.T) {
	db := harness.Postgres(t).Database(t)
	db.Exec(t, "CREATE TABLE a (); CREATE TABLE b ()")
	conn := db.Connect(t)
	migration := db.Connect(t)
	if _, err := migration.Exec(t.Context(), "BEGIN; LOCK TABLE b"); err != nil {
		t.Fatal(err)
	}

	b := &postgres.Batch{Conn: conn, Combine: true}
	free := b.Query(t.Context(), "SELECT count(*) FROM a")
	locked := b.Query(t.Context(), "SELECT count(*) FROM b")
	if err := free.Scan(new(int)); err != nil {
		t.Fatal(err)
	}
	if _, err := migration.Exec(t.Context(), "LOCK TABLE a NOWAIT; COMMIT"); err != nil {
		t.Fatal(err)
	}
	if err := locked.Scan(new(int)); err != nil {
		t.Errorf("the query that met the lock was not repeated: %v", err)
	}
}
