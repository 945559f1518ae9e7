package delivery

import (
	"fmt"
	"slices"
	"strconv"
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

// The broker rejects every 501st row, which blocks its key. Dead letters keep their order and
// content, all other rows arrive in order, and only the first rejection needs a restart to find
// the record.
func TestRepeatedRejections(t *testing.T) {
	t.Parallel()
	const rows, keys, every = 3000, 20, 501
	for name, c := range map[string]struct {
		mode, then string
	}{
		"streaming":    {"wal", ""},
		"deleted rows": {"wal", "; DELETE FROM outbox"},
		"polling":      {"polling", ""},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			f := fixture.New(t, fixture.Set("KAFKA_COMPRESSION", "none"), fixture.Set("RELAY_MODE", c.mode), fixture.Set("ROUTER_TOPIC", "events"))
			broker := harness.FakeKafka(t, localdev.BrokerOptions{Partitions: 3})
			f.Setenv("KAFKA_BROKERS", broker.Addr())
			refusing.Requests(broker.Cluster(), kerr.InvalidRecord, func(req *kmsg.ProduceRequest) bool { return refusing.Contains(req, "Invalid") })
			r := f.Relay(t).Ready(t)
			fixture.Await(t, "the first session", func() bool { return slices.Contains([]string{"streaming", "polling"}, r.Status().Phase) })
			f.DB.Exec(t, fmt.Sprintf(`INSERT INTO outbox (aggregate_type, aggregate_id, event_type, payload)
				SELECT 'Order', n %% %d, CASE WHEN n %% %d = 0 THEN 'Invalid' ELSE 'Valid' END, to_jsonb(n) FROM generate_series(1, %d) n`, keys, every, rows)+c.then)

			var deadLetters []int
			want := map[int][]int{}
			blocked := map[int]bool{}
			for n := 1; n <= rows; n++ {
				if key := n % keys; blocked[key] || n%every == 0 {
					blocked[key] = true
					deadLetters = append(deadLetters, n)
				} else {
					want[key] = append(want[key], n)
				}
			}

			ctx := fixture.Within(t, fixture.Limit)
			order := "letter"
			if c.mode == "polling" { // a rejected key is left to the next poll, while the other keys continue
				order = "aggregate_id::int, letter"
				slices.SortStableFunc(deadLetters, func(a, b int) int { return a%keys - b%keys })
			}
			f.DB.Eventually(ctx, t, strings.Trim(fmt.Sprint(deadLetters), "[]"),
				"SELECT string_agg(payload::text, ' ' ORDER BY "+order+") FROM outbox_dead_letter")

			client, err := kgo.NewClient(kgo.SeedBrokers(broker.Addr()), kgo.ConsumeTopics("events"))
			if err != nil {
				t.Fatal(err)
			}
			defer client.Close()

			got := map[int][]int{}
			for left := rows - len(deadLetters); left > 0 && ctx.Err() == nil; {
				client.PollFetches(ctx).EachRecord(func(r *kgo.Record) {
					if n, _ := strconv.Atoi(string(r.Value)); !slices.Contains(got[n%keys], n) {
						got[n%keys] = append(got[n%keys], n)
						left--
					}
				})
			}

			for key := range keys {
				if !slices.Equal(got[key], want[key]) {
					t.Errorf("key %d: got %v, want %v", key, got[key], want[key])
				}
			}
			if n := strings.Count(r.Log(), "kafka rejected a batch"); n != 1 {
				t.Errorf("%d sessions ended without finding the rejected record, want 1", n)
			}
		})
	}
}
