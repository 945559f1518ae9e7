package postgres_test

import (
	"errors"
	"os"
	"testing"

	"github.com/jackc/pgx/v5"

	"walrelay/postgres"
	"walrelay/test/harness"
)

func TestMain(m *testing.M) { os.Exit(harness.Run(m)) }

func TestQueryPreparesOnSecondUse(t *testing.T) {
	conn := harness.Postgres(t).Database(t).Connect(t)
	const sql = "SELECT count(*) FROM pg_prepared_statements WHERE statement LIKE $1"
	for _, want := range []int{0, 1, 1} {
		var prepared int
		if err := postgres.Query(t.Context(), conn, sql, "%pg_prepared_statements%").Scan(&prepared); err != nil || prepared != want {
			t.Errorf("got %d prepared statements and error %v, want %d", prepared, err, want)
		}
		if err := postgres.Query(t.Context(), conn, "SELECT 1 WHERE false").Scan(&prepared); !errors.Is(err, pgx.ErrNoRows) {
			t.Errorf("empty result: got %v", err)
		}
		if err := postgres.Query(t.Context(), conn, "SELECT 1 / n FROM generate_series(-1, 0) n").Scan(&prepared); !postgres.IsInvalidValue(err) {
			t.Errorf("error after the first row: got %v", err)
		}
	}
}
