package simulation

import "testing/synctest"

// checkpointSegment is the documented segment.bytes of the checkpoint topic.
const checkpointSegment = 8 << 20

// compactCheckpoints stands for Kafka's log cleaner, which kfake runs only once an hour. It waits for two full segments,
// so the relays find at least as much to search as on a broker that cleans all but the active one.
func (w *world) compactCheckpoints() {
	due := func() bool {
		p := w.kafka.PartitionInfo(checkpointTopic, 0)
		return p != nil && p.NumBytes > 2*checkpointSegment && p.LastStableOffset == p.HighWatermark
	}
	if !w.plan.Setup.Exact || !due() {
		return
	}

	synctest.Wait() // no transaction may begin now: unlike Kafka, kfake lets an uncommitted record replace a committed one
	if due() {
		w.kafka.Compact()
	}
}
