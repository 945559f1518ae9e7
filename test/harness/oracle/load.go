package oracle

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/caarlos0/env/v11"
	"github.com/jackc/pgx/v5"
	"golang.org/x/sync/errgroup"

	"walrelay/migrations"
	"walrelay/outbox"
	"walrelay/test/harness"
)

// Migrate creates public.outbox and its publication, like walrelay migrate up.
func Migrate(t testing.TB, db *harness.Database, publication string) outbox.Table {
	t.Helper()
	var config outbox.Config
	if err := env.ParseWithOptions(&config, env.Options{Environment: map[string]string{}}); err != nil { // the defaults
		t.Fatal(err)
	}

	table, err := outbox.ParseTable(config.Table)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := migrations.Up(t.Context(), db.Connect(t), migrations.Options{Table: table, Columns: config.Columns, Publication: publication}); err != nil {
		t.Fatal(err)
	}
	return table
}

// commitLimit bounds one transaction: a server that is stopped (SIGSTOP) does not answer at all.
const commitLimit = 30 * time.Second

// Load simulates an application with concurrent writers that use disjoint keys.
type Load struct {
	Writers     int           // default 4
	Keys        int           // per writer; default 25
	Rows        int           // per transaction; default 1
	Mixed       bool          // every other transaction of a writer has one row
	PayloadSize int           // bytes, at least about 40; default 300
	Pause       time.Duration // between a writer's transactions; default 20 ms, or none if Until is set
	Until       int           // rows of all writers together; 0: until the context ends

	// Backlog is the number of pending rows from which Pause is ten times as long, so that a relay that starts slowly
	// does not make the test expensive. It requires the column published_at and a server that stays up. 0: no limit.
	Backlog int
}

// Run writes until Until rows are committed or ctx ends, surviving server restarts. It returns the
// committed rows, in commit order per key. Failed transactions are not retried.
func (l Load) Run(ctx context.Context, t testing.TB, db *harness.Database, table outbox.Table) []Committed {
	t.Helper()
	l.defaults()
	writers := make([]*Writer, l.Writers)
	for i := range writers {
		writers[i] = NewWriter(t, db, table)
	}

	var lagging atomic.Bool
	if l.Backlog > 0 {
		stop := l.watchBacklog(t, db, table, &lagging)
		defer stop()
	}

	group, ctx := errgroup.WithContext(ctx)
	for i, w := range writers {
		share := l.Until / l.Writers
		if i < l.Until%l.Writers {
			share++
		}
		group.Go(func() error { return l.write(ctx, w, i, share, &lagging) })
	}

	if err := group.Wait(); err != nil {
		t.Errorf("load: %v", err)
	}
	var all []Committed
	for _, w := range writers {
		all = append(all, w.Committed()...)
	}
	return all
}

func (l *Load) defaults() {
	for field, value := range map[*int]int{&l.Writers: 4, &l.Keys: 25, &l.Rows: 1, &l.PayloadSize: 300} {
		if *field == 0 {
			*field = value
		}
	}
	if l.Pause == 0 && l.Until == 0 { // an unbounded load must leave CPU for other tests
		l.Pause = 20 * time.Millisecond
	}
}

// watchBacklog records whether at least Backlog rows are pending, until stop is called.
func (l *Load) watchBacklog(t testing.TB, db *harness.Database, table outbox.Table, lagging *atomic.Bool) (stop func()) {
	ctx, cancel := context.WithCancel(t.Context())
	var group errgroup.Group
	group.Go(func() error {
		if err := l.pollBacklog(ctx, db, table, lagging); ctx.Err() == nil {
			return err
		}
		return nil
	})

	return func() {
		cancel()
		if err := group.Wait(); err != nil {
			t.Errorf("load: count the pending rows: %v", err)
		}
	}
}

func (l *Load) pollBacklog(ctx context.Context, db *harness.Database, table outbox.Table, lagging *atomic.Bool) error {
	conn, err := pgx.Connect(ctx, db.URL())
	if err != nil {
		return err
	}
	defer conn.Close(context.WithoutCancel(ctx))

	for ctx.Err() == nil {
		var pending int
		queryCtx, cancel := context.WithTimeout(context.WithoutCancel(ctx), 2*commitLimit) // pgx closes an interrupted connection in the background
		err := conn.QueryRow(queryCtx, "SELECT count(*) FROM "+table.SQL()+" WHERE published_at IS NULL").Scan(&pending)
		cancel()
		if err != nil {
			return err
		}
		lagging.Store(pending >= l.Backlog)
		time.Sleep(100 * time.Millisecond)
	}
	return nil
}

// write runs one writer until it has committed share rows or ctx ends.
func (l *Load) write(ctx context.Context, w *Writer, number, share int, lagging *atomic.Bool) error {
	if l.Until > 0 && share == 0 {
		return nil
	}

	alone := false
	for n := 0; ctx.Err() == nil; {
		size := l.Rows
		alone = l.Mixed && !alone
		if alone {
			size = 1
		}
		if share > 0 {
			size = min(size, share-n)
		}

		events := make([]Event, size)
		for i := range events {
			events[i] = l.event(number, n+i)
		}

		switch err := commit(ctx, w, events); {
		case err == nil:
			n += size
			if share > 0 && n >= share {
				return nil
			}
		case errors.Is(err, ErrUnknown):
			return err
		}

		pause := l.Pause
		if lagging.Load() {
			pause *= 10
		}

		select {
		case <-ctx.Done():
		case <-time.After(pause):
		}
	}
	return nil
}

// commit runs a transaction to completion even if ctx is cancelled.
func commit(ctx context.Context, w *Writer, events []Event) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), commitLimit)
	defer cancel()
	return w.Commit(ctx, events...)
}

func (l *Load) event(writer, n int) Event {
	payload := fmt.Sprintf(`{"writer": %d, "n": %d, "pad": "`, writer, n)
	payload += strings.Repeat("x", max(0, l.PayloadSize-len(payload)-2)) + `"}`
	return Event{
		AggregateType: "Order", AggregateID: fmt.Sprintf("w%d-k%d", writer, n%l.Keys), EventType: "OrderPlaced", Payload: payload,
	}
}
