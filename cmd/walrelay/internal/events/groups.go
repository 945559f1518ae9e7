package events

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"maps"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"

	"walrelay/cmd/walrelay/internal/audit"
	"walrelay/cmd/walrelay/internal/cli"
	"walrelay/sink"
)

// groupsTimeout lets the command end within five seconds while a broker is unavailable.
const groupsTimeout = 3 * time.Second

// groupOffsets has the committed offsets by group, topic and partition. A group that has committed nothing for a topic to
// which it is assigned has no partitions of that topic.
type groupOffsets map[string]map[string]map[int32]int64

// split returns the groups of a record's topic, by whether they have committed an offset past it.
func (all groupOffsets) split(at audit.Location) (passed, notRead []string) {
	passed = []string{}
	notRead = []string{}
	for _, group := range slices.Sorted(maps.Keys(all)) {
		switch offsets, reads := all[group][at.Topic]; {
		case !reads:
		case offsets[at.Partition] > at.Offset:
			passed = append(passed, group)
		default:
			notRead = append(notRead, group)
		}
	}
	return passed, notRead
}

// readGroups returns the groups that the Kafka user may describe. Kafka omits the others without an error. If there is an
// error, the result has those that could be read, or is nil if there are none.
func readGroups(ctx context.Context, kafka sink.Config) (groupOffsets, error) {
	client, err := cli.KafkaClient(kafka, slog.New(slog.DiscardHandler))
	if err != nil {
		return nil, err
	}
	defer client.Close()

	ctx, cancel := context.WithTimeout(ctx, groupsTimeout)
	defer cancel()

	admin := kadm.NewClient(client)
	listed, err := admin.ListGroups(ctx)
	all := groupOffsets{}
	for group, response := range admin.FetchManyOffsets(ctx, listed.Groups()...) {
		if response.Err != nil {
			if !errors.Is(response.Err, kerr.GroupAuthorizationFailed) { // Describe on the cluster lists every group
				err = cmp.Or(err, response.Err)
			}
			continue
		}

		all[group] = map[string]map[int32]int64{}
		response.Fetched.Each(func(o kadm.OffsetResponse) {
			if o.Err == nil && o.At >= 0 {
				all.add(group, o.Topic)[o.Partition] = o.At
			}
		})
	}

	err = cmp.Or(err, all.addAssignments(ctx, admin, listed))
	if err != nil && len(all) == 0 {
		return nil, err
	}
	return all, err
}

// add notes that a group reads a topic, and returns its offsets.
func (all groupOffsets) add(group, topic string) map[int32]int64 {
	if all[group][topic] == nil {
		all[group][topic] = map[int32]int64{}
	}
	return all[group][topic]
}

// addAssignments adds the topics that the members read, because a consumer that is stuck at its first record has committed nothing.
func (all groupOffsets) addAssignments(ctx context.Context, admin *kadm.Client, listed kadm.ListedGroups) error {
	var classic, modern []string // by their rebalance protocol
	for group := range all {
		switch g := listed[group]; {
		case g.State == "Empty":
		case g.GroupType == "consumer" || g.GroupType == "Consumer":
			modern = append(modern, group)
		case g.ProtocolType == "consumer":
			classic = append(classic, group)
		}
	}

	if len(classic) > 0 { // without names, kadm would describe all groups
		described, err := admin.DescribeGroups(ctx, classic...)
		if err != nil {
			return err
		}
		for group, g := range described {
			for topic := range g.AssignedPartitions() {
				all.add(group, topic)
			}
		}
	}

	if len(modern) == 0 {
		return nil
	}

	described, err := admin.DescribeConsumerGroups(ctx, modern...)
	for group, g := range described {
		for topic := range g.AssignedPartitions() {
			all.add(group, topic)
		}
	}
	return err
}
