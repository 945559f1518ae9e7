package tenants

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/twmb/franz-go/pkg/kgo"
	"golang.org/x/sync/errgroup"

	"walrelay/outbox"
	"walrelay/test/harness"
	"walrelay/test/harness/oracle"
	"walrelay/test/integration/fixture"
)

// writer inserts events for any tenant over one connection. A record key starts with the schema, so
// that a record under another tenant can be recognized. A writer is not safe for concurrent use.
type writer struct {
	conn      *pgx.Conn
	committed []oracle.Committed
}

func (ts *pooledTenants) newWriter(t *testing.T) *writer {
	t.Helper()
	w := &writer{conn: ts.DB.Connect(t)}
	ts.writers = append(ts.writers, w)
	return w
}

// insert writes one event. An empty topic selects the default.
func (w *writer) insert(ctx context.Context, schema, key, topic string) (outbox.EventID, error) {
	row := oracle.Committed{EventID: oracle.NewID(), Key: schema + "/" + key}
	_, err := w.conn.Exec(ctx, "INSERT INTO "+schema+`.outbox (event_id, aggregate_type, aggregate_id, event_type, payload, topic)
		VALUES ($1, 'Order', $2, 'Created', '{}', nullif($3, ''))`, row.EventID, row.Key, topic)
	if err == nil {
		w.committed = append(w.committed, row)
	}
	return row.EventID, err
}

func (w *writer) write(t *testing.T, schema, key string) outbox.EventID {
	t.Helper()
	return w.writeTo(t, schema, key, "")
}

func (w *writer) writeTo(t *testing.T, schema, key, topic string) outbox.EventID {
	t.Helper()
	id, err := w.insert(fixture.Within(t, fixture.Limit), schema, key, topic)
	if err != nil {
		t.Fatal(err)
	}
	return id
}

func (w *writer) exec(t *testing.T, sql string) {
	t.Helper()
	if _, err := w.conn.Exec(fixture.Within(t, fixture.Limit), sql); err != nil {
		t.Fatalf("%s: %v", sql, err)
	}
}

// startLoad writes to every tenant in turn until stop is called.
func (ts *pooledTenants) startLoad(t *testing.T) (stop func()) {
	t.Helper()
	w := ts.newWriter(t)
	key := fmt.Sprint("load", len(ts.writers), "-")
	ctx, cancel := context.WithCancel(t.Context())
	var group errgroup.Group
	group.Go(func() error {
		for n := 0; ctx.Err() == nil; n++ {
			// A cancelled INSERT might commit without being recorded.
			if _, err := w.insert(context.WithoutCancel(ctx), ts.schemas[n%len(ts.schemas)], fmt.Sprint(key, n%7), ""); err != nil {
				return err
			}
			time.Sleep(5 * time.Millisecond)
		}
		return nil
	})

	stop = func() {
		cancel()
		if err := group.Wait(); err != nil {
			t.Errorf("load: %v", err)
		}
	}
	t.Cleanup(stop)
	return stop
}

// publish writes an event for each of the tenants and waits until all are on Kafka.
func (ts *pooledTenants) publish(t *testing.T, schemas ...string) {
	t.Helper()
	ts.publishBefore(fixture.Within(t, fixture.Limit), t, schemas...)
}

// publishBefore is publish with the deadline of ctx.
func (ts *pooledTenants) publishBefore(ctx context.Context, t *testing.T, schemas ...string) {
	t.Helper()
	var ids []outbox.EventID
	for _, schema := range schemas {
		ids = append(ids, ts.app.write(t, schema, "probe"))
	}
	ts.consume(ctx, t, ids...)
}

// publishRounds repeats publish. All rounds share one timeout, so they fail if each waits for a
// long interval, but not if the machine stalls briefly.
func (ts *pooledTenants) publishRounds(t *testing.T, rounds int, schemas ...string) {
	t.Helper()
	ctx := fixture.Within(t, fixture.Limit)
	for range rounds {
		ts.publishBefore(ctx, t, schemas...)
	}
}

// consume waits until the events are on Kafka.
func (ts *pooledTenants) consume(ctx context.Context, t *testing.T, ids ...outbox.EventID) {
	t.Helper()
	missing := slices.Clone(ids)
	seen := 0
	_, err := ts.Consumer(t).Until(ctx, func(all []*kgo.Record) bool {
		for _, r := range oracle.FromRecords(all[seen:]) {
			missing = slices.DeleteFunc(missing, func(id outbox.EventID) bool { return id == r.EventID })
		}
		seen = len(all)
		return len(missing) == 0
	})
	if err != nil {
		t.Fatalf("%d of %d events are not on Kafka: %v", len(missing), len(ids), err)
	}
}

// expectUnpublished fails the test if the consumer has read one of the events.
func (ts *pooledTenants) expectUnpublished(t *testing.T, ids ...outbox.EventID) {
	t.Helper()
	for _, r := range oracle.FromRecords(ts.Consumer(t).Records()) {
		if slices.Contains(ids, r.EventID) {
			t.Errorf("event %s with key %s is already on Kafka", r.EventID, r.Key)
		}
	}
}

// countRows returns a query that counts the matching rows of all tenants.
func (ts *pooledTenants) countRows(where string) string {
	var counts []string
	for _, schema := range ts.schemas {
		counts = append(counts, "(SELECT count(*) FROM "+schema+".outbox WHERE "+where+")")
	}
	return "SELECT " + strings.Join(counts, " + ")
}

// verify waits until no row is pending, then checks that Kafka has exactly the writers' events, in
// order and under their tenants. It returns the number of duplicates.
func (ts *pooledTenants) verify(t *testing.T) (duplicates int) {
	t.Helper()
	ts.await(t, "0", ts.countRows("published_at IS NULL"))
	var committed []oracle.Committed
	for _, w := range ts.writers {
		committed = append(committed, w.committed...)
	}

	result := ts.Verify(t, committed)
	for _, r := range ts.Consumer(t).Records() {
		if tenant, _ := harness.HeaderOf(r, "tenant"); !strings.HasPrefix(string(r.Key), tenant+"/") {
			t.Fatalf("a record with key %s was published for tenant %q", r.Key, tenant)
		}
	}
	return result.Duplicates
}

// verifyOnce is verify for a run that gives no reason for duplicates.
func (ts *pooledTenants) verifyOnce(t *testing.T) {
	t.Helper()
	if n := ts.verify(t); n > 0 {
		t.Errorf("%d events were published twice", n)
	}
}
