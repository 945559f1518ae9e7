package newtopic

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"testing"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// controller answers CreateTopics. kfake cannot, because its defaults are fixed and it does not report them.
type controller struct {
	brokers, stopped int16
	replicas         int16             // the default; 1 if zero
	configs          map[string]string // the defaults that differ from Kafka's
	hidden           bool              // the user lacks DescribeConfigs
	visible          []int             // the replicas of each topic that the user may describe
	forbidden        string            // a setting that the service rejects
	fixedReplicas    bool              // the service rejects any replication factor
	validationError  *kerr.Error

	created string
}

func (c *controller) Request(_ context.Context, request kmsg.Request) (kmsg.Response, error) {
	req, creates := request.(*kmsg.CreateTopicsRequest)
	if !creates {
		return c.metadata(), nil
	}
	topic := req.Topics[0]

	replicas := topic.ReplicationFactor
	if replicas < 0 {
		replicas = cmp.Or(c.replicas, 1)
	}
	configs := map[string]string{minInSync: "1", uncleanElections: "false"}
	maps.Copy(configs, c.configs)
	for _, config := range topic.Configs {
		configs[config.Name] = *config.Value
	}

	r := kmsg.NewCreateTopicsResponseTopic()
	r.Topic = topic.Topic
	switch {
	case req.ValidateOnly && c.validationError != nil:
		r.ErrorCode = c.validationError.Code
	case replicas > c.brokers:
		r.ErrorCode = kerr.InvalidReplicationFactor.Code
	case setting(topic, c.forbidden) != "", c.fixedReplicas && topic.ReplicationFactor > 0:
		r.ErrorCode = kerr.PolicyViolation.Code
	case !req.ValidateOnly:
		c.created = fmt.Sprintf("%d %s %s", replicas, configs[minInSync], configs[uncleanElections])
	case !c.hidden:
		r.ReplicationFactor = replicas
		for name, value := range configs {
			r.Configs = append(r.Configs, kmsg.CreateTopicsResponseTopicConfig{Name: name, Value: &value})
		}
	}
	return &kmsg.CreateTopicsResponse{Topics: []kmsg.CreateTopicsResponseTopic{r}}, nil
}

func (c *controller) metadata() *kmsg.MetadataResponse {
	resp := &kmsg.MetadataResponse{Topics: []kmsg.MetadataResponseTopic{{ErrorCode: kerr.LeaderNotAvailable.Code}}}
	for _, replicas := range c.visible {
		resp.Topics = append(resp.Topics, kmsg.MetadataResponseTopic{Partitions: []kmsg.MetadataResponseTopicPartition{{Replicas: make([]int32, replicas)}}})
	}
	return resp
}

func newTopic(replicas int16, configs map[string]string) kmsg.CreateTopicsRequestTopic {
	topic := kmsg.CreateTopicsRequestTopic{Topic: "t", ReplicationFactor: cmp.Or(replicas, -1)}
	for name, value := range configs {
		topic.Configs = append(topic.Configs, kmsg.CreateTopicsRequestTopicConfig{Name: name, Value: &value})
	}
	return topic
}

func TestCreate(t *testing.T) {
	unclean := map[string]string{uncleanElections: "true"}
	careful := map[string]string{minInSync: "3"}
	for name, c := range map[string]struct {
		cluster  controller
		replicas int16
		configs  map[string]string
		want     string // the replicas, min.insync.replicas and unclean elections; empty for an error
	}{
		"one broker":               {cluster: controller{brokers: 1}, want: "1 1 false"},
		"two brokers":              {cluster: controller{brokers: 2}, want: "2 1 false"},
		"three brokers":            {cluster: controller{brokers: 3}, want: "3 2 false"},
		"one of three is stopped":  {cluster: controller{brokers: 3, stopped: 1}, want: "3 2 false"},
		"two of three are stopped": {cluster: controller{brokers: 3, stopped: 2}, want: "3 2 false"},
		"unclean elections":        {cluster: controller{brokers: 3, replicas: 3, configs: unclean}, want: "3 2 false"},
		"unreadable defaults":      {cluster: controller{brokers: 6, configs: unclean, hidden: true}, want: "3 2 false"},
		"two replicas by default":  {cluster: controller{brokers: 3, replicas: 2}, want: "2 1 false"},
		"higher defaults":          {cluster: controller{brokers: 5, replicas: 5, configs: careful}, want: "5 3 false"},
		"impossible default":       {cluster: controller{brokers: 2, replicas: 3}},

		"unreadable higher defaults":  {cluster: controller{brokers: 6, replicas: 5, configs: careful, hidden: true, visible: []int{5, 1, 5}}, want: "5 3 false"},
		"unreadable higher minimum":   {cluster: controller{brokers: 6, configs: careful, hidden: true}, replicas: 4, want: "4 3 false"},
		"one topic has more replicas": {cluster: controller{brokers: 6, hidden: true, visible: []int{1, 6, 1}}, want: "3 2 false"},
		"readable defaults prevail":   {cluster: controller{brokers: 6, visible: []int{5}}, want: "3 2 false"},

		"one replica on request":    {cluster: controller{brokers: 3}, replicas: 1, want: "1 1 false"},
		"three replicas on request": {cluster: controller{brokers: 3}, replicas: 3, want: "3 2 false"},
		"too many on request":       {cluster: controller{brokers: 3}, replicas: 4},
		"own settings":              {cluster: controller{brokers: 3}, configs: map[string]string{minInSync: "1", uncleanElections: "true"}, want: "3 1 true"},
		"own higher minimum":        {cluster: controller{brokers: 5}, configs: map[string]string{minInSync: "4"}, want: "4 4 false"},

		"minimum is forbidden":    {cluster: controller{brokers: 3, forbidden: minInSync}, want: "3 1 false"},
		"elections are forbidden": {cluster: controller{brokers: 3, configs: unclean, forbidden: uncleanElections}, want: "3 2 true"},
		"replicas are forbidden":  {cluster: controller{brokers: 3, fixedReplicas: true}, want: "1 1 false"},
		"no validation":           {cluster: controller{brokers: 3, validationError: kerr.InvalidRequest}, want: "3 2 false"},
		"busy controller":         {cluster: controller{brokers: 3, validationError: kerr.RequestTimedOut}},
	} {
		req := kmsg.CreateTopicsRequest{Topics: []kmsg.CreateTopicsRequestTopic{newTopic(c.replicas, c.configs)}}
		results, err := Create(t.Context(), &c.cluster, req, int(c.cluster.brokers-c.cluster.stopped))
		if err != nil || len(results) != 1 || (results[0].ErrorCode != 0) != (c.want == "") || c.cluster.created != c.want {
			t.Errorf("%s: created %q, want %q; results %+v and error %v", name, c.cluster.created, c.want, results, err)
		}
	}
}

func TestReplicationFlags(t *testing.T) {
	for want, got := range map[string]string{
		"":                        ReplicationFlags(newTopic(-1, nil), 1),
		" --replication-factor 1": ReplicationFlags(newTopic(1, nil), 3),
		" --replication-factor 2": ReplicationFlags(newTopic(-1, nil), 2),
		" --replication-factor 3 --config min.insync.replicas=2": ReplicationFlags(newTopic(-1, nil), 6),
		" --replication-factor 5 --config min.insync.replicas=3": ReplicationFlags(newTopic(5, map[string]string{minInSync: "3"}), 6),
	} {
		if got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}
