package operations

import (
	"strings"
	"testing"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"walrelay/internal/localdev"
	"walrelay/test/harness"
	"walrelay/test/harness/refusing"
	"walrelay/test/integration/fixture"
)

// After the broker rejects a batch, only the invalid record is skipped, and it is reported.
func TestRejectedBatches(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		name    string
		answer  *kerr.Error
		times   int // number of rejections; 0 rejects every batch with the invalid row
		code    int
		missing string // row ids
		output  string
	}{
		{"for a record", kerr.InvalidRecord, 0, 1, "150", "row 150, event "},
		{"for nothing", kerr.UnknownServerError, 3, 0, "0", "300 events published again"},
	} {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			f := fixture.New(t, fixture.Set("KAFKA_COMPRESSION", "none"), fixture.Set("POLLING_BATCH_ROWS", "100"))
			rows(t, f, 300, "now()")
			f.DB.Exec(t, `UPDATE outbox SET payload = '"invalid"' WHERE id = 150`)
			broker := harness.FakeKafka(t, localdev.BrokerOptions{})
			f.Setenv("KAFKA_BROKERS", broker.Addr())
			answered := 0
			refusing.Requests(broker.Cluster(), c.answer, func(req *kmsg.ProduceRequest) bool {
				if c.times > 0 && answered == c.times || c.times == 0 && !refusing.Contains(req, "invalid") {
					return false
				}
				answered++
				return true
			})
			if log := replay(t, f, c.code, "--all"); !strings.Contains(log, c.output) {
				t.Errorf("output lacks %q:\n%s", c.output, log)
			}
			if answered == 0 {
				t.Error("the broker has refused nothing")
			}

			client, err := kgo.NewClient(kgo.SeedBrokers(broker.Addr()), kgo.ConsumeTopics(f.Service+".order.placed"))
			if err != nil {
				t.Fatal(err)
			}
			defer client.Close()

			missing := map[string]bool{}
			for _, id := range strings.Split(f.DB.Text(t, "SELECT string_agg(event_id::text, ',') FROM outbox WHERE id <> "+c.missing), ",") {
				missing[id] = true
			}

			for ctx := fixture.Within(t, fixture.Limit); len(missing) > 0 && ctx.Err() == nil; {
				for _, r := range client.PollFetches(ctx).Records() {
					id, _ := harness.HeaderOf(r, "event_id")
					delete(missing, id)
				}
			}

			if len(missing) > 0 {
				t.Errorf("%d valid events are lost", len(missing))
			}
		})
	}
}
