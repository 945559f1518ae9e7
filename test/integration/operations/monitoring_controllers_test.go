package operations

import (
	"errors"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"walrelay/internal/localdev"
	"walrelay/internal/timing"
	"walrelay/test/harness"
	"walrelay/test/integration/fixture"
)

// The rows after a queued one are published, but cannot be marked yet. They must not hide it from the lag.
func TestLagIncludesAnEventWhoseTopicCannotBeCreated(t *testing.T) {
	t.Parallel()
	const insert = "INSERT INTO outbox (aggregate_type, aggregate_id, event_type) VALUES "
	broker := harness.FakeKafka(t, localdev.BrokerOptions{})
	f := fixture.New(t, fixture.Set("KAFKA_BROKERS", broker.Addr()), fixture.Set("KAFKA_UNKNOWN_TOPIC_WAIT", "1s"))
	relay := f.Binary(t).Ready(t)
	f.DB.Exec(t, insert+"('Order', '1', 'Created')")
	f.Settled(t)

	var restored atomic.Bool
	broker.Cluster().ControlKey(int16(kmsg.CreateTopics), func(kmsg.Request) (kmsg.Response, error, bool) {
		broker.Cluster().KeepControl()
		return nil, errors.New("no controller"), !restored.Load()
	})
	f.DB.Exec(t, insert+"('Order', '1', 'Refunded')")

	lagShows := func() bool {
		lag := relay.Status(t).Oldest
		return lag != nil && *lag >= 10
	}

	for ctx := fixture.Within(t, 3*fixture.Limit); !lagShows(); { // after a slow query, the relay may not sample for a minute
		f.DB.Exec(t, insert+"('Order', '1', 'Created')")
		if timing.Sleep(ctx, 500*time.Millisecond) != nil {
			t.Fatal("the lag does not show the waiting event")
		}
	}

	relay.Ready(t)
	fixture.Await(t, "the log names the topic", func() bool { return strings.Contains(relay.Log(), "order.refunded") })
	if n := f.DB.Text(t, "SELECT count(*) FROM outbox_dead_letter"); n != "0" {
		t.Errorf("%s events are dead letters", n)
	}

	restored.Store(true)
	f.Settled(t)
	relay.Stop(t)
}
