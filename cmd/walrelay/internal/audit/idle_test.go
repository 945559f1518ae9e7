package audit

import (
	"log/slog"
	"strings"
	"testing"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/kversion"

	"walrelay/sink"
)

// The partition has the offsets 0 and 1, of which the audit has read none.
func TestIdlePartitionNeedsAnAnswer(t *testing.T) {
	type answer = kmsg.FetchResponseTopicPartition
	for name, c := range map[string]struct {
		answer        *answer // nil for the broker's own
		once          bool    // later fetches get the broker's own
		compacts      bool
		noTopicIDs    bool
		err           string
		gaps, blocked bool
	}{
		"failing fetches":      {answer: &answer{ErrorCode: kerr.NotLeaderForPartition.Code}, compacts: true, err: "NOT_LEADER_FOR_PARTITION"},
		"the stall has ended":  {compacts: true, err: "has more records"},
		"empty only once":      {answer: &answer{HighWatermark: 2, LastStableOffset: 2}, once: true, compacts: true, err: "has more records"},
		"no topic ids":         {noTopicIDs: true, err: "has more records"},
		"truncated":            {answer: &answer{HighWatermark: 1, LastStableOffset: 1}, compacts: true, err: "ends at offset 1"},
		"empty, not compacted": {answer: &answer{HighWatermark: 2, LastStableOffset: 2}, err: "returns none"},
		"compacted":            {answer: &answer{HighWatermark: 2, LastStableOffset: 2}, compacts: true, gaps: true},
		"open transaction":     {answer: &answer{HighWatermark: 2}, blocked: true},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			versions := kversion.Stable()
			if c.noTopicIDs {
				versions.SetMaxKeyVersion(kmsg.Metadata.Int16(), 9) // the last version without ids
			}

			broker, err := kfake.NewCluster(kfake.NumBrokers(1), kfake.SeedTopics(1, "events"), kfake.MaxVersions(versions))
			if err != nil {
				t.Fatal(err)
			}
			defer broker.Close()

			client, err := newClient(sink.Config{Brokers: broker.ListenAddrs()}, slog.New(slog.DiscardHandler))
			if err != nil {
				t.Fatal(err)
			}
			defer client.Close()
			if err := client.ProduceSync(t.Context(), &kgo.Record{Topic: "events"}, &kgo.Record{Topic: "events"}).FirstErr(); err != nil {
				t.Fatal(err)
			}
			if c.answer != nil {
				broker.ControlKey(kmsg.Fetch.Int16(), func(request kmsg.Request) (kmsg.Response, error, bool) {
					if !c.once {
						broker.KeepControl()
					}
					response := request.ResponseKind().(*kmsg.FetchResponse)
					response.Topics = []kmsg.FetchResponseTopic{{Partitions: []answer{*c.answer}}}
					return response, nil, true
				})
			}

			part := &partition{end: 2}
			p := &pass{topics: []topicLog{{policy: policy{compacts: c.compacts}}}}
			reading := consumer{pass: p, client: client, admin: kadm.NewClient(client), names: []string{"events"}}
			err = reading.explainIdle(t.Context(), map[topicPartition]*partition{{"events", 0}: part})
			if (err == nil) != (c.err == "") || err != nil && !strings.Contains(err.Error(), c.err) {
				t.Errorf("error %v, want %q", err, c.err)
			}
			if part.gaps != c.gaps || part.blocked != c.blocked {
				t.Errorf("gaps %v and blocked %v, want %v and %v", part.gaps, part.blocked, c.gaps, c.blocked)
			}
		})
	}
}
