package inbox_test

import (
	"context"
	"maps"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"walrelay/inbox"
	"walrelay/test/harness"
)

// The consumer has finished one record of orders and none of payments when the caller's hook commits all that was polled.
func TestHookCommitsNothingUnfinished(t *testing.T) {
	for name, hookOption := range map[string]func(func(context.Context, *kgo.Client, map[string][]int32)) kgo.GroupOpt{
		"assigned": kgo.OnPartitionsAssigned,
		"revoked":  kgo.OnPartitionsRevoked,
		"lost":     kgo.OnPartitionsLost,
		"shutdown": kgo.OnPartitionsRevoked,
	} {
		t.Run(name, func(t *testing.T) {
			env := newEnv(t)
			env.produce(t, record("a", "finished"), record("a", "1"), record("a", "2"), payment("p", "3"))
			handlers := newBarrier()
			var committed atomic.Bool
			hook := hookOption(func(ctx context.Context, client *kgo.Client, _ map[string][]int32) {
				if handlers.arrived.Load() < 2 || committed.Load() {
					return
				}
				if err := client.CommitUncommittedOffsets(ctx); err != nil {
					t.Errorf("commit in the hook: %v", err)
				}
				committed.Store(true)
			})

			var client clientCapture
			stop := env.start(t, inbox.Consumer[pgx.Tx]{Handle: func(ctx context.Context, _ pgx.Tx, e inbox.Event) error {
				if e.ID == "finished" {
					return nil
				}
				return handlers.wait(ctx)
			}}, hook, kgo.WithHooks(&client), kgo.AutoCommitInterval(time.Hour))
			handlers.await(t, 2)

			switch name {
			case "shutdown":
				stop()
			case "lost":
				env.failHeartbeat()
			default:
				client.Load().ForceRebalance()
			}
			harness.Eventually(t, "the hook committed", committed.Load)

			offsets, err := kadm.NewClient(env.producer(t)).FetchOffsets(t.Context(), "billing")
			check(t, err)
			got := map[string]int64{}
			offsets.Each(func(o kadm.OffsetResponse) { got[o.Topic] = o.At })
			if want := map[string]int64{"orders": 1}; !maps.Equal(got, want) {
				t.Errorf("committed %v, want %v", got, want)
			}
		})
	}
}

// clientCapture is a kgo plugin that gives a test the consumer's client.
type clientCapture struct{ atomic.Pointer[kgo.Client] }

func (c *clientCapture) OnNewClient(client *kgo.Client) { c.Store(client) }

// failHeartbeat makes the consumer lose its partitions.
func (env *testEnv) failHeartbeat() {
	env.cluster.ControlKey(kmsg.Heartbeat.Int16(), func(request kmsg.Request) (kmsg.Response, error, bool) {
		response := request.ResponseKind().(*kmsg.HeartbeatResponse)
		response.ErrorCode = kerr.IllegalGeneration.Code
		return response, nil, true
	})
}

func TestAssignedHookCommitsAStartOffset(t *testing.T) {
	env := newEnv(t)
	env.produce(t, record("a", "1"), record("a", "2"), record("a", "3"))
	hook := kgo.OnPartitionsAssigned(func(ctx context.Context, client *kgo.Client, assigned map[string][]int32) {
		if len(assigned) > 0 {
			client.CommitOffsetsSync(ctx, map[string]map[int32]kgo.EpochOffset{"orders": {0: {Epoch: -1, Offset: 2}}}, nil)
		}
	})

	env.start(t, inbox.Consumer[pgx.Tx]{}, hook, kgo.ConsumeTopics("orders"))
	env.await(t, orderedEffects, "a:3")
}

// Once the hook has returned, its new partitions are polled.
func TestContextOfAssignedHookStaysLimited(t *testing.T) {
	env := newEnv(t)
	env.produce(t, record("a", "1"))
	contexts := make(chan context.Context, 10)
	hook := kgo.OnPartitionsAssigned(func(ctx context.Context, _ *kgo.Client, _ map[string][]int32) { contexts <- ctx })
	handlers := newBarrier()
	var client clientCapture
	env.start(t, inbox.Consumer[pgx.Tx]{Handle: func(ctx context.Context, _ pgx.Tx, _ inbox.Event) error { return handlers.wait(ctx) }},
		hook, kgo.WithHooks(&client), kgo.ConsumeTopics("orders"))
	handlers.await(t, 1)

	check(t, client.Load().CommitUncommittedOffsets(<-contexts))
	offsets, err := kadm.NewClient(env.producer(t)).FetchOffsets(t.Context(), "billing")
	check(t, err)
	if len(offsets) > 0 {
		t.Errorf("committed %v", offsets)
	}
}
