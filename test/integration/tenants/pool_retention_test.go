package tenants

import (
	"context"
	"log/slog"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"golang.org/x/sync/errgroup"

	"walrelay/checkpoint"
	"walrelay/postgres/table"
	"walrelay/relay/maintenance"
	"walrelay/test/integration/fixture"
)

func TestRetentionDeletesOnlyExpiredRows(t *testing.T) {
	t.Parallel()
	ts := newPooledTenants(t, workers+1, "OUTBOX_RETENTION=24h")
	ts.useMinimalRole(t)

	for _, schema := range ts.schemas {
		ts.DB.Exec(t, "INSERT INTO "+schema+`.outbox (aggregate_type, aggregate_id, event_type, published_at)
			VALUES ('Order', 'expired', 'Created', now() - interval '25 hours'), ('Order', 'recent', 'Created', now() - interval '23 hours')`)
		ts.app.write(t, schema, "pending")
	}

	p := ts.start(t)
	ts.await(t, "0", ts.countRows("aggregate_id = 'expired'"))
	ts.verifyOnce(t)
	ts.expect(t, "10", ts.countRows("true"))
	expectNoAlarm(t, p)
}

// A relay is not the leader between two sessions. If that ends a round, the next one must not wait
// for the ten minutes of a pooled table.
func TestInterruptedRetentionRoundIsRepeated(t *testing.T) {
	t.Parallel()
	f := fixture.New(t)
	f.DB.Exec(t, "INSERT INTO outbox (aggregate_type, aggregate_id, event_type, published_at) VALUES ('Order', '1', 'Created', now() - interval '2 hours')")
	outbox, err := table.NewOutbox(f.DB.URL(), f.Config(t).Outbox, checkpoint.Mark, nil)
	if err != nil {
		t.Fatal(err)
	}

	checks := 0
	tasks := maintenance.New(maintenance.Options{
		Outbox: outbox, Retention: time.Hour, Pooled: &maintenance.Pooled{}, Registry: prometheus.NewRegistry(), Log: slog.New(slog.DiscardHandler),
		IsLeader: func() bool {
			checks++
			return checks != 2 // the first check starts the round
		},
	})

	ctx, cancel := context.WithCancel(t.Context())
	var group errgroup.Group
	group.Go(func() error { return tasks.Run(ctx) })
	defer func() {
		cancel()
		if err := group.Wait(); err != nil {
			t.Error(err)
		}
	}()
	f.DB.Eventually(fixture.Within(t, fixture.Limit), t, "0", "SELECT count(*) FROM outbox")
}
