package operations

import (
	"regexp"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kmsg"

	"walrelay/internal/localdev"
	"walrelay/internal/timing"
	"walrelay/test/harness"
	"walrelay/test/integration/fixture"
)

const twentyRowsSQL = "INSERT INTO outbox (aggregate_type, aggregate_id, event_type) SELECT 'Order', n, 'Created' FROM generate_series(1, 20) n"

var lagSeries = regexp.MustCompile(`(?m)^outbox_lag_seconds\S* (\S+)$`)

// awaitLag returns the relay's lag once it is at least limit.
func awaitLag(t *testing.T, name string, relay *fixture.Binary, limit time.Duration) (lag time.Duration) {
	t.Helper()
	relay.Addr(t)

	// After a slow query, the relay may not sample for a minute.
	for ctx := fixture.Within(t, 3*fixture.Limit); timing.Sleep(ctx, 100*time.Millisecond) == nil; {
		if series := lagSeries.FindStringSubmatch(relay.Metrics(t)); series != nil {
			seconds, err := strconv.ParseFloat(series[1], 64)
			if lag = time.Duration(seconds * float64(time.Second)); err == nil && lag >= limit {
				return lag
			}
		}
	}
	t.Fatalf("%s: the lag is absent or %v, want at least %v", name, lag, limit)
	return 0
}

// A long transaction commits rows with yesterday's time during an outage. Their lag counts from the commit, and
// survives a change of leader and a restart. All outboxes take each step together, so that they share the waits.
func TestLagCountsFromTheCommit(t *testing.T) {
	t.Parallel()
	const waited = 16 * time.Second // a sample after the time at which the monitor would accept an estimate
	server := harness.Fresh(t, harness.NoSync())
	broker := harness.FakeKafka(t, localdev.BrokerOptions{})
	broker.Cluster().Fault(kfake.Fault{Keys: []kmsg.Key{kmsg.Produce}, Err: kerr.NotEnoughReplicas, Count: -1})

	outboxes := map[string]*struct {
		options       []fixture.Option
		sql, settings string
		*fixture.Fixture
		relay *fixture.Binary
	}{
		"default":    {},
		"keep":       {settings: "RELAY_AFTER_PUBLISH=keep"},
		"pooled":     {settings: strings.Join(pooled.settings, " ")},
		"shard":      {settings: "RELAY_MODE=polling RELAY_SHARDS=2"},
		"HOT":        {options: []fixture.Option{fixture.HOT()}},
		"partitions": {options: []fixture.Option{fixture.Partitioned()}},
		"uuid":       {sql: "ALTER TABLE outbox ALTER id DROP IDENTITY; ALTER TABLE outbox ALTER id TYPE uuid USING NULL, ALTER id SET DEFAULT gen_random_uuid()"},
		"status":     {sql: "ALTER TABLE outbox ADD status text NOT NULL DEFAULT 'NEW'", settings: "OUTBOX_PENDING=status=NEW OUTBOX_PUBLISHED=status=SENT"},
	}

	for _, o := range outboxes {
		o.Fixture = fixture.New(t, append(o.options, fixture.On(server), fixture.Set("KAFKA_BROKERS", broker.Addr()))...)
		o.DB.Exec(t, "ALTER TABLE outbox ALTER created_at SET DEFAULT now() - interval '1 day';"+o.sql)
		for setting := range strings.FieldsSeq(o.settings) {
			name, value, _ := strings.Cut(setting, "=")
			o.Setenv(name, value)
		}
		o.relay = o.Binary(t).Ready(t)
	}

	standby := outboxes["default"].Binary(t)
	writer := outboxes["default"].DB.Connect(t)
	if _, err := writer.Exec(t.Context(), "BEGIN;"+twentyRowsSQL); err != nil {
		t.Fatal(err)
	}
	awaitLag(t, "standby", standby, 0)

	for name, o := range outboxes {
		awaitLag(t, name, o.relay, 0)
	}

	committed := time.Now()
	if _, err := writer.Exec(t.Context(), "COMMIT"); err != nil {
		t.Fatal(err)
	}

	for _, o := range outboxes {
		o.DB.Exec(t, twentyRowsSQL)
		o.DB.Exec(t, "VACUUM FREEZE outbox")
	}

	outboxes["default"].DB.Exec(t, "CHECKPOINT")
	for name, o := range outboxes {
		if lag := awaitLag(t, name, o.relay, waited); lag > time.Since(committed)+2*time.Second { // the sink counts whole seconds
			t.Errorf("%s: the lag is %v, %v after the commit", name, lag, time.Since(committed))
		}
	}

	before := awaitLag(t, "standby", standby, waited)
	for _, o := range outboxes {
		o.relay.Kill(t)
	}
	fixture.Await(t, "the standby takes over", func() bool { return standby.Status(t).Phase == "streaming" })
	if lag := awaitLag(t, "new leader", standby, 0); lag < before/2 || lag > time.Hour {
		t.Errorf("the new leader's lag is %v, and was %v", lag, before)
	}
	standby.Kill(t)

	for _, o := range outboxes {
		o.relay = o.Binary(t)
	}
	for name, o := range outboxes {
		awaitLag(t, name+", restarted", o.relay, 24*time.Hour) // only created_at remains
	}
}
