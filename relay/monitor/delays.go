package monitor

import (
	"slices"
	"time"

	"walrelay/postgres/table"
	"walrelay/sink/topicdelay"
)

// delayCauses describes the topics that can delay others, except for those that are paused. s may be nil.
func delayCauses(snap Snapshot, s *sample) (causes []ToDo) {
	delays := slices.Clone(snap.Delays)
	if s != nil {
		delays = slices.DeleteFunc(delays, func(d topicdelay.Delay) bool { return !s.Paused.Topics[d.Topic].IsZero() })
	}

	var program table.Program // the status of a pipeline adds its name
	for _, report := range topicdelay.Group(delays) {
		causes = append(causes, ToDo{report.String(), report.Advice(program.Command, snap.CanPauseTopics)})
	}
	return causes
}

// restartsForTopic reports whether rejected records keep ending the sessions. Each new one waits for the advisory lock and has
// PostgreSQL decode the WAL again, so the leadership and the stream then look like causes.
func (s *Snapshot) restartsForTopic() bool {
	rejected := slices.ContainsFunc(s.Delays, func(d topicdelay.Delay) bool { return d.Cause == topicdelay.Rejected })
	return rejected && time.Since(s.Progress.Since) < behindAfter
}
