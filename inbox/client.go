package inbox

import (
	"context"
	"errors"
	"net"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// fetchMaxWait replaces kgo's 5 seconds. kgo has one fetch in flight per broker, so a resumed partition
// gets no records until the broker has answered the fetch for the idle ones.
const fetchMaxWait = 100 * time.Millisecond

type (
	rebalanceHook  = func(context.Context, *kgo.Client, map[string][]int32)
	commitCallback = func(*kgo.Client, *kmsg.OffsetCommitRequest, *kmsg.OffsetCommitResponse, error)
)

// newClient returns a group consumer with the caller's options. It calls revoke for the partitions that
// it loses, but never between a poll and the next AllowRebalance.
func newClient(group string, revoke func(*kgo.Client, map[string][]int32), opts []kgo.Opt) (*kgo.Client, error) {
	defaults := []kgo.Opt{kgo.ConsumerGroup(group), kgo.ConsumeResetOffset(kgo.NewOffset().AtStart()), kgo.FetchMaxWait(fetchMaxWait)}
	opts = slices.Concat(defaults, opts)
	onRevoked, onLost, err := rebalanceHooks(opts)
	if err != nil {
		return nil, err
	}

	return kgo.NewClient(append(opts,
		kgo.AutoCommitMarks(),
		kgo.FetchIsolationLevel(kgo.ReadCommitted()),
		kgo.BlockRebalanceOnPoll(),
		kgo.OnPartitionsRevoked(func(ctx context.Context, client *kgo.Client, partitions map[string][]int32) {
			revoke(client, partitions)
			// This hook replaces the one in which kgo commits.
			client.CommitOffsetsSync(ctx, client.MarkedOffsets(), client.OptValue(kgo.AutoCommitCallback).(commitCallback))
			onRevoked(ctx, client, partitions)
		}),
		kgo.OnPartitionsLost(func(ctx context.Context, client *kgo.Client, partitions map[string][]int32) {
			revoke(client, partitions)
			onLost(ctx, client, partitions)
		}))...)
}

// rebalanceHooks returns the OnPartitionsRevoked and OnPartitionsLost of opts. Only a client can read
// options, so it creates one that cannot connect. That client gets only the group's options, because
// it would otherwise call the caller's plugins and close its SASL mechanisms.
func rebalanceHooks(opts []kgo.Opt) (onRevoked, onLost rebalanceHook, err error) {
	nothing := func(context.Context, *kgo.Client, map[string][]int32) {}
	offline := func(context.Context, string, string) (net.Conn, error) { return nil, errors.ErrUnsupported }
	selected := []kgo.Opt{kgo.Dialer(offline), kgo.DisableClientMetrics(), kgo.OnPartitionsRevoked(nothing), kgo.OnPartitionsLost(nothing)}
	for _, opt := range opts {
		if _, ofGroup := opt.(kgo.GroupOpt); ofGroup {
			selected = append(selected, opt)
		}
	}

	reader, err := kgo.NewClient(selected...)
	if err != nil {
		return nil, nil, err
	}
	defer reader.Close()
	return reader.OptValue(kgo.OnPartitionsRevoked).(rebalanceHook), reader.OptValue(kgo.OnPartitionsLost).(rebalanceHook), nil
}
