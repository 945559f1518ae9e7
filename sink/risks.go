package sink

import (
	"log/slog"
	"sync/atomic"
	"time"

	"walrelay/sink/clusterid"
)

// A risk is a topic configuration that works but is probably unintended. It is logged once per
// topic, and again only if it disappears and returns.
type risk uint8

const (
	// min.insync.replicas or the replication factor is 1 in a multi-broker cluster: one broker failure can lose records.
	lowMinInSync risk = iota
	// The topic's max.message.bytes is below KAFKA_MAX_MESSAGE_BYTES.
	lowMessageLimit
	// The partition count changed, so keys map to different partitions than before.
	partitionsChanged
	// A record's explicit timestamp is older than the topic's retention. Kafka accepts the record,
	// but may delete it before it is consumed.
	pastRetention

	numRisks
)

func (r risk) String() string {
	return [numRisks]string{"min_insync_replicas", "max_message_bytes", "partitions_changed", "past_retention"}[r]
}

// riskFlags records which risks a topic currently has.
type riskFlags [numRisks]atomic.Bool

// topicLayout is compared between lookups to detect a replaced topic and a changed partition count.
type topicLayout struct {
	id         [16]byte
	partitions int
}

// set records whether the risk is present, and reports whether it is new.
func (f *riskFlags) set(r risk, present bool) bool {
	wasPresent := f[r].Swap(present)
	return present && !wasPresent
}

// warnOfRisks logs the new risks of a topic after a successful lookup.
func (ts *topics) warnOfRisks(t *topic, brokers int) {
	info := t.found
	log := ts.p.log
	if t.risks.set(lowMinInSync, brokers > 1 && min(info.minInSync, info.replicas) == 1) {
		message := "a topic's min.insync.replicas is 1: a single broker failure can lose acknowledged records"
		if info.minInSync > 1 {
			message = "a topic has only one replica, despite its min.insync.replicas: a single broker failure can lose acknowledged records"
		}
		log.Warn(message,
			"topic", t.name, "replicas", info.replicas, "brokers", brokers,
			"remedy", "give the topic 3 replicas and min.insync.replicas=2 (kafka-reassign-partitions.sh, kafka-configs.sh)")
	}
	if t.risks.set(lowMessageLimit, info.limit < ts.configuredLimit(t.name)) {
		log.Warn("a topic's max.message.bytes is below KAFKA_MAX_MESSAGE_BYTES: larger rows cannot be published there",
			"topic", t.name, "max_message_bytes", info.limit, "own", ts.p.cfg.MaxMessageBytes,
			"remedy", "raise the topic's max.message.bytes, or lower KAFKA_MAX_MESSAGE_BYTES to match it")
	}

	if period := int64(info.retention.byRecordTime()); t.retention.Swap(period) != period {
		t.risks.set(pastRetention, false)
	}
	t.warnOfChanges(log)
}

// warnOfChanges compares the result of a lookup with that of the one before.
func (t *topic) warnOfChanges(log *slog.Logger) {
	before := t.layout
	now := topicLayout{t.found.id, t.found.partitions}
	t.layout = now

	switch {
	case before.partitions == 0: // the first lookup
	case isReplaced(before.id, now.id):
		if t.name != CheckpointTopic { // it has no events
			log.Warn("a topic was replaced: the events that were published to it before are gone", "topic", t.name, "remedy", clusterid.AuditAdvice)
		}
	case before.partitions != now.partitions:
		t.risks[partitionsChanged].Store(true)
		log.Warn("a topic's partition count changed: keys move between partitions, so their order is not preserved across the change",
			"topic", t.name, "before", before.partitions, "now", now.partitions,
			"remedy", "let consumers finish the old partitions before they rely on the order of a key again; "+
				"on a compacted topic, tombstones now miss the old values of the keys that have moved, so delete those in their old partitions")
	}
}

// isReplaced compares two topic ids. A broker without topic ids reports zero.
func isReplaced(before, now [16]byte) bool {
	return before != now && before != [16]byte{} && now != [16]byte{}
}

// warnIfExpired logs if an explicit record timestamp is already past the topic's retention.
func (t *topic) warnIfExpired(at, now time.Time, log *slog.Logger) {
	period := time.Duration(t.retention.Load())
	if period == 0 || now.Sub(at) <= period || !t.risks.set(pastRetention, true) {
		return
	}

	log.Warn("a row's timestamp is older than its topic's retention: kafka may delete the event before it is consumed",
		"topic", t.name, "timestamp", at.UTC(), "retention", period,
		"remedy", "unset ROUTER_TIMESTAMP and run walrelay accept, raise the topic's retention.ms, or set its message.timestamp.type to LogAppendTime; "+
			"then insert the deleted events again, or, only with RELAY_AFTER_PUBLISH=mark, replay them")
}

// countRisk returns the number of topics that have the risk.
func (ts *topics) countRisk(r risk) int {
	return ts.count(func(t *topic) bool { return t.risks[r].Load() })
}
