package relay

import (
	"context"
	"slices"
	"time"

	"walrelay/delivery"
	"walrelay/internal/logonce"
	"walrelay/sink/topicdelay"
)

const delayLogInterval = time.Minute

// delayMonitor reports the lasting problems of the relay's topics.
type delayMonitor struct {
	deps   *delivery.Deps
	kafka  producer
	pooled bool
	logged logonce.Messages
}

func (m *delayMonitor) current() []topicdelay.Delay {
	delays := m.kafka.sink.Delays()
	if !m.pooled || len(delays) == 0 {
		return delays
	}

	// The other tables of a pool share the producer.
	own := m.kafka.records.OverdueTopics()
	if _, last := m.kafka.records.Refusals(); time.Since(last.At) < delayLogInterval {
		own = append(own, last.Topic)
	}
	return slices.DeleteFunc(delays, func(d topicdelay.Delay) bool { return !slices.Contains(own, d.Topic) })
}

// tick warns of the delays that do not end by themselves. The sink and the partition monitor log the others.
func (m *delayMonitor) tick(context.Context) {
	const warning = "a topic can delay the others"
	reports := slices.DeleteFunc(topicdelay.Group(m.current()), func(r topicdelay.Report) bool {
		return r.Cause == topicdelay.Unwritable || r.Cause == topicdelay.Series || r.Cause == topicdelay.Partition
	})
	if len(reports) == 0 || !m.logged.Due(warning, delayLogInterval) {
		return
	}

	for _, report := range reports {
		m.deps.Log.Warn(warning, "topics", topicdelay.First(report.Topics), "error", report.String(),
			"remedy", report.Advice(m.deps.Outbox.Command, m.deps.DeadLetters.Diversion.Enabled()))
	}
}
