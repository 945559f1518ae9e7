package audit

import (
	"errors"
	"log/slog"
	"strings"
	"testing"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kmsg"

	"walrelay/sink"
)

// The leader of the partition has moved twice, so its epoch is 2.
func TestEndOffsetsComeFromTheCurrentLeader(t *testing.T) {
	for name, c := range map[string]struct {
		epoch       int32 // in the answer to ListOffsets
		otherIsDown bool
		refused     bool
	}{
		"the leader":             {epoch: 2},
		"a former leader":        {epoch: 0, refused: true},
		"a broker without epoch": {epoch: -1},
		"another broker is down": {epoch: 2, otherIsDown: true},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			cluster, err := kfake.NewCluster(kfake.NumBrokers(2), kfake.SeedTopics(1, "events"))
			if err != nil {
				t.Fatal(err)
			}
			defer cluster.Close()
			if err := errors.Join(cluster.MoveTopicPartition("events", 0, 1), cluster.MoveTopicPartition("events", 0, 0)); err != nil {
				t.Fatal(err)
			}

			cluster.ControlKey(kmsg.ListOffsets.Int16(), func(request kmsg.Request) (kmsg.Response, error, bool) {
				response := request.ResponseKind().(*kmsg.ListOffsetsResponse)
				response.Topics = []kmsg.ListOffsetsResponseTopic{{Topic: "events", Partitions: []kmsg.ListOffsetsResponseTopicPartition{{LeaderEpoch: c.epoch}}}}
				return response, nil, true
			})
			cluster.Control(func(kmsg.Request) (kmsg.Response, error, bool) {
				cluster.KeepControl()
				return nil, errors.New("connection reset"), c.otherIsDown && cluster.CurrentNode() == 1
			})

			client, err := newClient(sink.Config{Brokers: cluster.ListenAddrs()[:1]}, slog.New(slog.DiscardHandler))
			if err != nil {
				t.Fatal(err)
			}
			defer client.Close()

			reading := consumer{client: client, admin: kadm.NewClient(client), names: []string{"events", "absent"}}
			_, err = reading.listEndOffsets(t.Context())
			if (err != nil) != c.refused || (err != nil && !strings.Contains(err.Error(), "outdated metadata")) {
				t.Errorf("got error %v", err)
			}
		})
	}
}

// The metadata of a large shared cluster would exceed the audit's memory.
func TestEndOffsetsNeedNoOtherTopics(t *testing.T) {
	t.Parallel()
	cluster, err := kfake.NewCluster(kfake.NumBrokers(2), kfake.SeedTopics(1, "events"))
	if err != nil {
		t.Fatal(err)
	}
	defer cluster.Close()

	cluster.ControlKey(kmsg.Metadata.Int16(), func(request kmsg.Request) (kmsg.Response, error, bool) {
		if request.(*kmsg.MetadataRequest).Topics == nil {
			t.Error("the audit has requested the metadata of all topics")
		}
		return nil, nil, false
	})

	client, err := newClient(sink.Config{Brokers: cluster.ListenAddrs()}, slog.New(slog.DiscardHandler))
	if err != nil {
		t.Fatal(err)
	}
	defer client.Close()

	reading := consumer{client: client, admin: kadm.NewClient(client), names: []string{"events"}}
	if _, err := reading.listEndOffsets(t.Context()); err != nil {
		t.Error(err)
	}
}
