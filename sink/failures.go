package sink

import (
	"context"
	"errors"
	"log/slog"
	"maps"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"

	"walrelay/internal/logonce"
)

// A Refusal is a failed publish attempt.
type Refusal struct {
	Reason string // a Kafka error name, such as NOT_ENOUGH_REPLICAS, or Unreachable
	Topic  string // empty if the failure is not specific to a topic
	Text   string // human-readable description
	At     time.Time
}

// Unreachable is the Refusal reason if no broker responded.
const Unreachable = "unreachable"

// failureStats counts failed publish attempts by reason, and logs each retriable reason once per
// incident.
//
// kgo reports retriable broker errors only in its debug log. That log is expensive, so it is
// enabled only while a record has been outstanding for delayThreshold.
type failureStats struct {
	log      *slog.Logger
	onRecord func(Refusal) // may be nil
	delayed  atomic.Bool   // records are delayed, so kgo's debug log is parsed

	// logged has the retriable reasons of the current incident. The failure of one broker affects
	// any number of topics, so only the first is logged.
	logged logonce.Messages

	isNew               func(topic string) bool          // the producer has just created the topic
	onNotEnoughReplicas func(topic string) (hint string) // may be nil

	mu struct {
		sync.Mutex
		counts map[string]uint64
		last   Refusal
	}
}

// delayThreshold exceeds the acknowledgement latency of a healthy broker.
const delayThreshold = 2 * time.Second

func newFailureStats(log *slog.Logger) *failureStats {
	stats := &failureStats{log: log, isNew: func(string) bool { return false }}
	stats.mu.counts = make(map[string]uint64)
	return stats
}

// observeAge is called every second with the age of the oldest outstanding record.
func (s *failureStats) observeAge(oldest time.Duration) {
	timeout := oldest >= delayThreshold
	wasDelayed := s.delayed.Swap(timeout)
	if wasDelayed && !timeout {
		s.logged.Reset()
	}
}

// record counts a failure, and reports it as the latest one.
func (s *failureStats) record(f Refusal) {
	f.At = time.Now()
	s.count(f)
}

// count counts a failure. One without a time is expected, and is not reported as the latest.
func (s *failureStats) count(f Refusal) {
	if s.onRecord != nil {
		s.onRecord(f)
	}

	s.mu.Lock()
	defer s.mu.Unlock()

	s.mu.counts[f.Reason]++
	if !f.At.IsZero() {
		s.mu.last = f
	}
}

// recordError counts a record or topic error, unless the relay caused it by canceling.
func (s *failureStats) recordError(topic string, err error) {
	if errors.Is(err, context.Canceled) || errors.Is(err, kgo.ErrClientClosed) {
		return
	}

	reason := "other"
	if kafka, ok := errors.AsType[*kerr.Error](err); ok {
		reason = kafka.Message
	} else if errors.Is(err, ErrOverQuota) {
		reason = kerr.PolicyViolation.Message
	} else if _, ok := errors.AsType[net.Error](err); ok {
		reason = Unreachable
	}
	s.record(Refusal{Reason: reason, Topic: topic, Text: err.Error()})
}

// OnBrokerConnect is called by kgo after each attempt to connect.
func (s *failureStats) OnBrokerConnect(_ kgo.BrokerMetadata, _ time.Duration, _ net.Conn, err error) {
	if err == nil {
		return
	}

	if kafka, ok := errors.AsType[*kerr.Error](err); ok {
		s.recordError("", kafka)
	} else if !errors.Is(err, context.Canceled) && !errors.Is(err, net.ErrClosed) { // the relay itself has ended those
		s.record(Refusal{Reason: Unreachable, Text: err.Error()})
	}
}

// parseDebugLog records the retriable errors in a kgo debug entry.
func (s *failureStats) parseDebugLog(msg string, keyvals []any) {
	if msg != logProduced {
		return
	}

	topic := ""
	for _, found := range produceLogPattern.FindAllStringSubmatch(logValue[string](keyvals, "to"), -1) {
		if found[1] != "" {
			topic = found[1]
			continue
		}
		if found[2] == kerr.ConcurrentTransactions.Message {
			continue // normal while markers are written; warnIfBlocked reports it if it persists
		}

		f := Refusal{Reason: found[2], Topic: topic, Text: found[2]}
		if f.Reason == kerr.NotLeaderForPartition.Message && s.isNew(topic) {
			s.count(f) // the metadata names the leader before that broker has created the partition
			continue
		}

		hint := retriableHint(f.Reason)
		if f.Reason == kerr.NotEnoughReplicas.Message && s.onNotEnoughReplicas != nil {
			hint = s.onNotEnoughReplicas(topic)
		}

		s.record(f)
		if s.logged.First(f.Reason) {
			s.log.Warn("kafka returned a retriable error: retrying the records", "topic", topic, "reason", f.Reason, "remedy", hint)
		}
	}
}

// retriableHint suggests a fix for a retriable broker error.
func retriableHint(reason string) string {
	switch reason {
	case kerr.NotEnoughReplicas.Message, kerr.NotEnoughReplicasAfterAppend.Message:
		return inSyncHint
	case kerr.KafkaStorageError.Message:
		return "check the broker's disk and log"
	case kerr.ThrottlingQuotaExceeded.Message:
		return "raise the quota of the relay's user"
	case kerr.InvalidProducerIDMapping.Message:
		return "wait: the relay gets a new producer id if the error persists"
	}
	return `check the topic's leader: kafka-topics.sh --bootstrap-server "$KAFKA_BROKERS" --describe`
}

// Refusals returns the failed publish attempts by reason, and the latest one. last.At is zero if
// there was none.
func (p *Producer) Refusals() (counts map[string]uint64, last Refusal) {
	p.failures.mu.Lock()
	defer p.failures.mu.Unlock()
	return maps.Clone(p.failures.mu.counts), p.failures.mu.last
}

// Published returns the number of acknowledged records, or committed ones with exactly-once.
func (p *Producer) Published() int64 { return p.metrics.acked.Load() }

// Oldest returns the age of the oldest unacknowledged record to the second, or 0 if there is none.
func (p *Producer) Oldest() time.Duration { return p.ages.oldest() }

// Topics returns up to limit sorted names of the topics that the producer has used, and their total
// number. It omits the checkpoint topic.
func (p *Producer) Topics(limit int) (names []string, all int) {
	for _, t := range p.topics.all() {
		if t.name != CheckpointTopic {
			names = append(names, t.name)
		}
	}

	slices.Sort(names)
	return names[:min(limit, len(names))], len(names)
}
