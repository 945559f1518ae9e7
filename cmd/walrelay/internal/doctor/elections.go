package doctor

import (
	"fmt"
	"strings"
)

const uncleanElections = "unclean.leader.election.enable"

// checkElections warns if a replica that is not in sync can become the leader.
func (c *cluster) checkElections(t topic, fix Step) {
	if t.replicas > 1 && strings.EqualFold(t.configs[uncleanElections], "true") {
		c.warn("replicas", fmt.Sprintf("%s has %s=true: a replica that lacks acknowledged events can become the leader", t.name, uncleanElections), fix)
	}
}

// cleanElectionsForNewTopics keeps the other settings of KAFKA_TOPIC_CONFIG.
func (c *cluster) cleanElectionsForNewTopics() Step {
	var settings []string
	for _, s := range c.cfg.Kafka.TopicConfig {
		if s.Name != uncleanElections {
			settings = append(settings, s.Name+"="+s.Value)
		}
	}
	return set("KAFKA_TOPIC_CONFIG=%s", strings.Join(append(settings, uncleanElections+"=false"), ","))
}
