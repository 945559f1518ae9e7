package relay

import (
	"bytes"
	"context"
	"log/slog"
	"net"
	"regexp"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgtype"
	"github.com/prometheus/client_golang/prometheus"
	"github.com/twmb/franz-go/pkg/kgo"

	"walrelay/postgres"
	"walrelay/relay/control"
	"walrelay/test/pgfake"
	"walrelay/test/pgfake/memnet"
)

var statementTag = regexp.MustCompile(`/\* walrelay:(\S+) \*/`)

// startRecorder lists the round trips from the first turn of a table until its poll is prepared. pgx sends each in one write.
type startRecorder struct {
	net.Conn
	trips    []string
	finished chan<- []string
}

func (r *startRecorder) Write(p []byte) (int, error) {
	if r.trips != nil || bytes.Contains(p, []byte("reset plan_cache_mode")) {
		r.trips = append(r.trips, string(bytes.Join(statementTag.FindAll(p, -1), nil)))
	}
	if bytes.Contains(p, []byte("walrelay:poll ")) && r.trips != nil {
		r.finished <- r.trips
		r.trips = nil
	}
	return r.Conn.Write(p)
}

// A worker starts its tables one after another, so each round trip of a start is multiplied by their number.
func TestRoundTripsOfAPooledStart(t *testing.T) {
	const address, tableOID, limit = "10.0.0.1:5432", 16384, 21
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}

	network := memnet.New()
	server := pgfake.New(pgfake.Config{TableOID: tableOID, StoresSettings: true})
	server.Change(func(c *pgfake.Catalog) { c.StateTable, c.DeadLetterTable = true, true })

	answer := func(tag, command string, row []any, columns ...pgfake.Column) {
		server.Handle(pgfake.Statement{Match: pgfake.Tagged(tag), Columns: columns, Run: func(c *pgfake.Call) ([][]any, error) {
			c.Tag = command
			return [][]any{row}, nil
		}})
	}

	text := pgfake.Column{OID: pgtype.TextOID}
	answer("name", "", []any{uint32(tableOID)}, pgfake.Column{OID: pgtype.OIDOID})
	answer("swapped", "", []any{""}, text)
	answer("messages-read", "", []any{int32(0), ""}, pgfake.Column{OID: pgtype.Int4OID}, text) // the table has had a leader
	answer("trial", "UPDATE 1", nil)                                                           // and has published and pending rows
	listener, err := network.Listen("tcp", address)
	must(err)
	var serving sync.WaitGroup
	serving.Go(func() { _ = server.Serve(listener) })
	defer serving.Wait()
	defer server.Close()

	start := func() []string {
		finished := make(chan []string, 16)
		dial := network.From("10.0.0.9")
		o := DefaultOptions()
		o.Database = "postgres://relay@" + address + "/app?sslmode=disable"
		o.Kafka.Brokers = []string{"127.0.0.1:9092"}
		o.KafkaOpts = []kgo.Opt{kgo.Dialer(dial)}
		o.Relay.Mode = Polling
		o.Log = slog.New(slog.DiscardHandler)
		o.Registry = prometheus.NewRegistry()

		// Discovery assigns these.
		o.Replication.Slot = "tenant"
		o.Replication.Publication = "tenant"
		o.Dial = func(ctx context.Context, kind, to string) (net.Conn, error) {
			conn, err := dial(ctx, kind, to)
			return &startRecorder{Conn: conn, finished: finished}, err
		}

		db, err := postgres.ParseDatabase(o.Database, dial)
		must(err)
		queries := postgres.NewPool(db, 2)
		assigned := make(chan struct{})
		defer queries.CloseIdle()

		close(assigned)
		o.Internal = control.Options{Queries: queries, Retention: queries, Workers: 1, Assigned: assigned, TableOID: tableOID,
			TableRemoved: func() bool { return false }}
		workers, err := Admin(o).NewPool()
		must(err)
		o.Registry = nil
		o.Internal.Pooled = workers.Add(tableOID, o.Replication.Publication)
		r, err := New(o)
		must(err)
		poolCtx, stopPool := context.WithCancel(t.Context())
		ctx, stop := context.WithCancel(t.Context())
		var running sync.WaitGroup
		defer running.Wait()
		defer stop()

		running.Go(func() { _ = workers.Run(poolCtx) })
		running.Go(func() { _ = r.Run(ctx); stopPool() })
		select {
		case trips := <-finished:
			return trips
		case <-poolCtx.Done():
		case <-time.After(time.Minute):
		}
		t.Fatalf("the table has not started; statements that pgfake lacks: %q", server.Unhandled())
		return nil
	}

	start() // the first start also creates the state
	if trips := start(); len(trips) > limit {
		t.Errorf("a start takes %d round trips, want at most %d:\n%s", len(trips), limit, strings.Join(trips, "\n"))
	}
}
