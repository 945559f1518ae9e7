package postgres_test

import (
	"context"
	"errors"
	"os"
	"slices"
	"testing"

	"github.com/jackc/pgx/v5"

	"walrelay/internal/conn/postgres"
	"walrelay/test/harness"
)

func TestMain(m *testing.M) { os.Exit(harness.Run(m)) }

func TestPipeline(t *testing.T) {
	db := harness.Postgres(t).Database(t)
	db.Exec(t, "CREATE SEQUENCE s")
	conn := db.Connect(t)
	run := func(into *[]int, statements ...string) func(context.Context) error {
		return func(ctx context.Context) error {
			for _, sql := range statements {
				var n int
				if err := postgres.Query(ctx, conn, sql).Scan(&n); err != nil {
					return err
				}
				*into = append(*into, n)
			}
			return nil
		}
	}
	const next = "SELECT nextval('s')"
	var a, b []int
	err := postgres.Pipeline(t.Context(), conn, run(&a, next, next), run(nil, "SELECT 1 / n FROM generate_series(-1, 0) n"), run(nil, "invalid"), run(&b, next, next))
	if !postgres.IsInvalidValue(err) || !slices.Equal(a, []int{1, 3}) || !slices.Equal(b, []int{2, 4}) {
		t.Errorf("got %v, %v and %v, want interleaved values and a division by zero", a, b, err)
	}
	for range 2 { // unprepared, then prepared
		if err := run(nil, "SELECT 1 WHERE false")(t.Context()); !errors.Is(err, pgx.ErrNoRows) {
			t.Errorf("empty result: got %v", err)
		}
	}
	err = postgres.Pipeline(t.Context(), conn, run(&a, next, next), run(&b, "SELECT pg_terminate_backend(pg_backend_pid())::int, pg_sleep(60)"))
	if !postgres.IsShutdown(err) {
		t.Errorf("terminated backend: got %v", err)
	}
	if err := run(&a, "SELECT 1")(t.Context()); err == nil {
		t.Error("a closed connection returned a row")
	}
}
