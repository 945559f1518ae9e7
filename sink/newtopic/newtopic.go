// Package newtopic creates Kafka topics that keep their acknowledged records if one broker is lost.
//
// Kafka's defaults are one replica and min.insync.replicas=1, however many brokers there are. This package raises
// such defaults, but never a value that the request itself sets. Users may not rely on this package.
package newtopic

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"
)

const (
	minInSync        = "min.insync.replicas"
	uncleanElections = "unclean.leader.election.enable"

	// safeReplicas is the least number that can require two copies of a record while a broker restarts.
	safeReplicas = 3
)

// Create sends req, with the replication that its topics need on a cluster of that many running brokers. If the cluster
// rejects that, it asks for less, and finally for the topic as req has it. It returns each topic's last result. After
// an error, it returns the results that it has so far.
func Create(ctx context.Context, client kmsg.Requestor, req kmsg.CreateTopicsRequest, brokers int) ([]kmsg.CreateTopicsResponseTopic, error) {
	validation := req
	validation.ValidateOnly = true
	defaults, err := send(ctx, client, validation)
	if err != nil {
		return nil, err
	}

	var usual int16
	if brokers > safeReplicas && slices.ContainsFunc(defaults, hidesDefaults) {
		usual, err = usualReplicas(ctx, client)
		if err != nil {
			return nil, err
		}
	}

	var results []kmsg.CreateTopicsResponseTopic
	remaining := make(map[string][]kmsg.CreateTopicsRequestTopic)
	for _, r := range defaults {
		i := slices.IndexFunc(req.Topics, func(t kmsg.CreateTopicsRequestTopic) bool { return t.Topic == r.Topic })
		if i >= 0 && (r.ErrorCode == 0 || isForbidden(r.ErrorCode)) { // a policy may demand what the defaults lack
			remaining[r.Topic] = candidates(req.Topics[i], r, usual)
		} else {
			results = append(results, r)
		}
	}

	for len(remaining) > 0 {
		req.Topics = nil
		for _, name := range slices.Sorted(maps.Keys(remaining)) {
			req.Topics = append(req.Topics, remaining[name][0])
		}

		answers, err := send(ctx, client, req)
		if err != nil {
			return results, err
		}

		next := make(map[string][]kmsg.CreateTopicsRequestTopic)
		for _, r := range answers {
			rejected := isForbidden(r.ErrorCode) || r.ErrorCode == kerr.InvalidReplicationFactor.Code
			if topics := remaining[r.Topic]; rejected && len(topics) > 1 {
				next[r.Topic] = topics[1:]
			} else {
				results = append(results, r)
			}
		}
		remaining = next
	}

	return results, nil
}

func send(ctx context.Context, client kmsg.Requestor, req kmsg.CreateTopicsRequest) ([]kmsg.CreateTopicsResponseTopic, error) {
	resp, err := req.RequestWith(ctx, client)
	if err != nil {
		return nil, err
	}
	return resp.Topics, nil
}

// hidesDefaults reports whether a validation has succeeded without values, as it does without the DescribeConfigs ACL, or before Kafka 2.4.
func hidesDefaults(r kmsg.CreateTopicsResponseTopic) bool {
	return r.ErrorCode == 0 && r.ReplicationFactor < 1
}

// usualReplicas returns the median replication factor of the topics that the user may describe, or 0 if there are none.
func usualReplicas(ctx context.Context, client kmsg.Requestor) (int16, error) {
	resp, err := kmsg.NewPtrMetadataRequest().RequestWith(ctx, client)
	if err != nil {
		return 0, err
	}

	var factors []int16
	for _, t := range resp.Topics {
		if len(t.Partitions) > 0 {
			factors = append(factors, int16(len(t.Partitions[0].Replicas)))
		}
	}
	if len(factors) == 0 {
		return 0, nil
	}

	slices.Sort(factors)
	return factors[len(factors)/2], nil
}

// isForbidden reports whether a service may have sent the code because it does not allow a setting.
func isForbidden(code int16) bool {
	return code == kerr.InvalidConfig.Code || code == kerr.PolicyViolation.Code || code == kerr.InvalidRequest.Code
}

// candidates returns the requests for a topic, from the safest to the unchanged one. defaults is the result of validating
// that one. If it has no values, Kafka's own are assumed, unless more than three replicas are usual or requested.
// Such a cluster's defaults may be higher than ours, and must not be lowered.
func candidates(topic kmsg.CreateTopicsRequestTopic, defaults kmsg.CreateTopicsResponseTopic, usual int16) []kmsg.CreateTopicsRequestTopic {
	reported := make(map[string]string)
	for _, c := range defaults.Configs {
		if c.Value != nil {
			reported[c.Name] = *c.Value
		}
	}
	defaultInSync, _ := strconv.Atoi(reported[minInSync]) // 0 if unknown

	// Three replicas come first even if fewer brokers run, because KRaft also assigns replicas to stopped brokers.
	factors := []int16{topic.ReplicationFactor}
	raises := topic.ReplicationFactor < 0 && defaults.ReplicationFactor <= 1
	if raises {
		ownInSync, _ := strconv.ParseInt(setting(topic, minInSync), 10, 16)
		factors = []int16{max(safeReplicas, int16(ownInSync)), 2}
		if usual > factors[0] {
			factors = slices.Insert(factors, 0, usual)
		}
	}

	var all []kmsg.CreateTopicsRequestTopic
	for _, factor := range factors {
		replicas := factor
		if factor < 0 {
			replicas = defaults.ReplicationFactor
		}

		var added []kmsg.CreateTopicsRequestTopicConfig
		mayBeHigher := hidesDefaults(defaults) && replicas > safeReplicas
		if replicas >= safeReplicas && defaultInSync <= 1 && !mayBeHigher && setting(topic, minInSync) == "" {
			added = append(added, kmsg.CreateTopicsRequestTopicConfig{Name: minInSync, Value: new("2")})
		}
		if replicas > 1 && !strings.EqualFold(reported[uncleanElections], "false") && setting(topic, uncleanElections) == "" {
			added = append(added, kmsg.CreateTopicsRequestTopicConfig{Name: uncleanElections, Value: new("false")})
		}

		for n := len(added); n >= 0; n-- {
			candidate := topic
			candidate.ReplicationFactor = factor
			candidate.Configs = slices.Concat(topic.Configs, added[:n])
			all = append(all, candidate)
		}
	}

	if raises {
		all = append(all, topic)
	}
	return all
}

// setting returns the value that a request sets, or "".
func setting(topic kmsg.CreateTopicsRequestTopic, name string) string {
	for _, c := range topic.Configs {
		if c.Name == name && c.Value != nil {
			return *c.Value
		}
	}
	return ""
}

// ReplicationFlags returns the options with which kafka-topics.sh replicates a topic as Create would on a cluster with
// Kafka's defaults. Each is preceded by a space.
func ReplicationFlags(topic kmsg.CreateTopicsRequestTopic, brokers int) string {
	if brokers < 2 {
		return ""
	}

	replicas := int(topic.ReplicationFactor)
	if replicas < 0 {
		replicas = min(safeReplicas, brokers)
	}

	flags := fmt.Sprintf(" --replication-factor %d", replicas)
	if own := setting(topic, minInSync); own != "" {
		return flags + " --config " + minInSync + "=" + own
	}
	if replicas >= safeReplicas {
		return flags + " --config " + minInSync + "=2"
	}
	return flags
}
