package relay

import (
	"context"
	"slices"
	"time"

	"walrelay/internal/timing"
	"walrelay/sink/topicdelay"
)

const delayLogInterval = time.Minute

// delays returns the lasting problems of the relay's topics.
func (r *Relay) delays() []topicdelay.Delay {
	delays := r.sink.Delays()
	if r.source.member.Pooled == nil || len(delays) == 0 {
		return delays
	}

	// The other tables of a pool share the producer.
	own := r.host.records.OverdueTopics()
	if _, last := r.host.records.Refusals(); time.Since(last.At) < delayLogInterval {
		own = append(own, last.Topic)
	}
	return slices.DeleteFunc(delays, func(d topicdelay.Delay) bool { return !slices.Contains(own, d.Topic) })
}

func (r *Relay) monitorDelays(ctx context.Context) {
	var loggedAt time.Time
	for timing.Sleep(ctx, topicCheckInterval) == nil {
		loggedAt = r.logDelays(loggedAt)
	}
}

// logDelays warns of the delays that do not end by themselves, and returns the time of the last warning. The
// sink and the partition monitor log the others.
func (r *Relay) logDelays(loggedAt time.Time) time.Time {
	if time.Since(loggedAt) < delayLogInterval {
		return loggedAt
	}

	for _, report := range topicdelay.Group(r.delays()) {
		if report.Cause == topicdelay.Unwritable || report.Cause == topicdelay.Series || report.Cause == topicdelay.Partition {
			continue
		}
		r.log.Warn("a topic can delay the others", "topics", topicdelay.First(report.Topics), "error", report.String(),
			"remedy", report.Advice(r.source.outbox.Command, r.source.deadLetters.Diversion.Enabled()))
		loggedAt = time.Now()
	}

	return loggedAt
}
