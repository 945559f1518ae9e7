// Package clusterid detects bootstrap brokers that belong to different Kafka clusters. A client takes its metadata
// from any of them, so it would send some records to each cluster. Users may not rely on this package.
package clusterid

import (
	"fmt"

	"github.com/twmb/franz-go/pkg/kmsg"
)

// Advice is the fix for the error of Comparison.Add.
const Advice = "list only the brokers of one cluster in KAFKA_BROKERS; if a relay has run with both, then run walrelay audit"

// initializing is what Redpanda reports until its cluster has an id.
const initializing = "redpanda.initializing"

// Of returns the cluster id in a response, or "" if there is no response or the broker has no id.
func Of(resp *kmsg.MetadataResponse) string {
	if resp == nil || resp.ClusterID == nil || *resp.ClusterID == initializing {
		return ""
	}
	return *resp.ClusterID
}

// Comparison compares the cluster ids of brokers with that of the first. The zero value is ready for use.
type Comparison struct{ address, id string }

// Add returns an error if a broker is in another cluster than those before it. It ignores an empty id.
func (c *Comparison) Add(address, id string) error {
	if c.id == "" {
		*c = Comparison{address: address, id: id}
	}
	if id == "" || id == c.id {
		return nil
	}

	return fmt.Errorf("KAFKA_BROKERS names two clusters, which would each get some of the events: %s is in cluster %q, and %s in cluster %q",
		c.address, c.id, address, id)
}
