package pool

import (
	"context"
	"errors"
	"log/slog"
	"net"
	"testing"
	"testing/synctest"
	"time"

	"github.com/jackc/pgx/v5"
)

// A worker without tables does not reconnect, so its last failure would keep the pool from being a candidate.
func TestWorkerWithoutTablesForgetsItsFailure(t *testing.T) {
	db, err := pgx.ParseConfig("postgres://relay@127.0.0.1/app?sslmode=disable")
	if err != nil {
		t.Fatal(err)
	}

	db.DialFunc = func(context.Context, string, string) (net.Conn, error) { return nil, errors.New("refused") }
	db.LookupFunc = func(_ context.Context, host string) ([]string, error) { return []string{host}, nil }
	synctest.Test(t, func(t *testing.T) {
		w := newWorker(&Pool{options: Options{Database: db}}, slog.New(slog.DiscardHandler))
		w.tables.Add(1)
		go func() { _ = w.run(t.Context()) }()
		synctest.Wait()
		if w.err() == nil {
			t.Fatal("the worker reports no failure")
		}

		w.tables.Add(-1)
		time.Sleep(maxReconnectDelay)
		if err := w.err(); err != nil {
			t.Errorf("the worker still reports: %v", err)
		}
	})
}
