package monitor

import (
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"walrelay/delivery"
)

var (
	pendingDesc          = desc("outbox_pending", "Outbox rows that Kafka has not acknowledged, excluding dead letters. Absent if unknown.")
	lagDesc              = desc("outbox_lag_seconds", "Time for which the oldest pending row has waited since its commit, or 0. Absent if unknown.")
	leaderDesc           = desc("outbox_led", "1 if any relay is the leader of the outbox. Absent if unknown.")
	deadLetterReasonDesc = desc("outbox_set_aside",
		"Rows in the dead-letter table, by reason: poison (cannot be published), behind (blocked by another) or paused. Absent if unknown.", "reason")
	gapDesc = desc("walrelay_wal_gap_timestamp_seconds", "When the last WAL gap was detected, in Unix time. "+
		"recovery is incomplete if events are likely to be missing, otherwise table. Absent if there was no gap.", "recovery")
	publishedDesc = desc("outbox_published_total", "Events that Kafka has acknowledged to this process.")
	errorsDesc    = desc("outbox_publish_errors_total",
		"Failed publish attempts, by reason: the Kafka error name, unreachable, schema_registry, unpublishable or other.", "reason")
	deadLettersDesc  = desc("walrelay_dead_letters", "Rows in the dead-letter table; 0 on a standby.")
	blockedKeysDesc  = desc("walrelay_keys_parked", "Keys that are blocked by a dead letter; 0 on a standby.")
	rowLockDesc      = desc("walrelay_row_lock_seconds", "Time for which a lock has kept the relay from marking or deleting a row. Absent without such a lock.")
	fallbackDesc     = desc("walrelay_fallback", "1 while this relay polls because it cannot stream; 0 on a standby.")
	pausedDesc       = desc("walrelay_paused", "1 while an operator has paused the whole relay. Absent if unknown.")
	pausedTopicsDesc = desc("walrelay_topics_paused", "Topics that an operator has paused. Absent if unknown.")
	slotLagDesc      = desc("walrelay_slot_lag_bytes", "WAL between the slot's confirmed_flush_lsn and the server's write position.")
	slotLagTimeDesc  = desc("walrelay_slot_lag_seconds", "Time for which the oldest WAL that the slot has not confirmed has existed, or 0. "+
		"Absent if no relay streams from the slot and the table shows every event that waits.")
	streamLateDesc = desc("walrelay_stream_late_seconds", "Time by which PostgreSQL delays the stream, for example while it decodes a bulk job, or 0. "+
		"Absent if walrelay_slot_lag_seconds is, and 0 on a standby.")
	awaitingTopicDesc = desc("walrelay_dead_letters_awaiting_topic", "Dead letters whose topic is missing or not authorized. Absent if unknown.")
	slotRetainedDesc  = desc("walrelay_slot_retained_bytes", "WAL that the slot retains on the server's disk.")
	slotSafeDesc      = desc("walrelay_slot_safe_wal_size_bytes", "WAL that can be written before the slot is lost; -1 if max_slot_wal_keep_size is unlimited.")
	slotOverDesc      = desc("walrelay_slot_over_limit", "1 if the slot retains more than REPLICATION_MAX_RETAINED_WAL or is about to be lost.")
	slotStatusDesc    = desc("walrelay_slot_wal_status", "1 for the slot's wal_status.", "status")
)

func desc(name, help string, labels ...string) *prometheus.Desc {
	return prometheus.NewDesc(name, help, labels, nil)
}

// Describe implements prometheus.Collector.
func (m *Monitor) Describe(to chan<- *prometheus.Desc) {
	m.cycles.seconds.Describe(to)
	for _, d := range []*prometheus.Desc{
		pendingDesc, lagDesc, leaderDesc, deadLetterReasonDesc, gapDesc, publishedDesc, errorsDesc, fallbackDesc, pausedDesc, pausedTopicsDesc,
		deadLettersDesc, blockedKeysDesc, slotLagDesc, slotRetainedDesc, slotSafeDesc, slotOverDesc, slotStatusDesc,
		slotLagTimeDesc, streamLateDesc, awaitingTopicDesc, rowLockDesc,
	} {
		to <- d
	}
}

// Collect implements prometheus.Collector. It omits a gauge rather than report a stale value.
func (m *Monitor) Collect(to chan<- prometheus.Metric) {
	if m.target.Pooled == nil {
		m.cycles.seconds.Collect(to)
	}

	out := emitter(to)
	snap := m.snapshot()
	s := m.current()
	if s != nil || snap.Progress.Leader {
		out.gauge(deadLettersDesc, float64(max(0, snap.DeadLetters-snap.Unwritten)))
		out.gauge(blockedKeysDesc, float64(snap.BlockedKeys))
	}
	if s != nil {
		out.sample(s, m.lag(s))
	}
	if snap.streaming() && snap.Slot.Slot && (s == nil || s.Failed[slotStatus] != nil) {
		out.slot(&snap.Slot)
	}
	if snap.LockedRow != nil {
		out.gauge(rowLockDesc, snap.lockedFor().Seconds())
	}

	out.gauge(fallbackDesc, delivery.Bit(snap.Fallback != nil))
	if !m.running.Load() {
		return
	}

	out.counter(publishedDesc, float64(snap.Progress.Published))

	// These two series always exist, so that rate() sees their first increase.
	failed := map[string]float64{"unreachable": 0, "unpublishable": snap.Unpublishable}
	for reason, n := range snap.Rejections {
		failed[reason] += float64(n)
	}

	for reason, n := range failed {
		out.counter(errorsDesc, n, reason)
	}

	if g := m.lastGap(snap.Gap); !g.At.IsZero() {
		out.gauge(gapDesc, float64(g.At.Unix()), g.Recovery())
	}
}

type emitter chan<- prometheus.Metric

func (e emitter) gauge(d *prometheus.Desc, v float64, labels ...string) {
	e <- prometheus.MustNewConstMetric(d, prometheus.GaugeValue, v, labels...)
}

func (e emitter) counter(d *prometheus.Desc, v float64, labels ...string) {
	e <- prometheus.MustNewConstMetric(d, prometheus.CounterValue, v, labels...)
}

func (e emitter) sample(s *sample, lag time.Duration) {
	e.gauge(leaderDesc, delivery.Bit(s.HasLeader))
	if s.Elsewhere { // alerts take the maximum over the replicas, so old figures would outweigh those of the leader
		return
	}
	if s.lagKnown() {
		e.gauge(lagDesc, lag.Seconds())
	}
	if s.sized() {
		e.gauge(pendingDesc, float64(s.Pending))
	}
	if s.Failed[storedState] == nil {
		e.gauge(pausedDesc, delivery.Bit(!s.Paused.Since.IsZero()))
		e.gauge(pausedTopicsDesc, float64(len(s.Paused.Topics)))
	}
	if s.Failed[deadLetterCounts] == nil {
		e.deadLetters(s)
	}
	if s.Slot != nil {
		e.slot(s.Slot)
	}
	if s.SlotLag != nil {
		e.gauge(slotLagTimeDesc, s.slotLagNow().Unconfirmed.Seconds())
		e.gauge(streamLateDesc, s.SlotLag.late().Seconds())
	}
}

func (e emitter) deadLetters(s *sample) {
	rows := map[string]float64{"poison": 0, "behind": 0, "paused": 0}
	for _, group := range s.DeadLetters {
		rows[group.Reason] += float64(group.Rows)
	}

	for reason, n := range rows {
		e.gauge(deadLetterReasonDesc, n, reason)
	}
	e.gauge(awaitingTopicDesc, float64(s.awaitingTopic()))
}

func (e emitter) slot(s *SlotState) {
	if !s.Unfinished() {
		e.gauge(slotLagDesc, float64(s.lag()))
	}

	e.gauge(slotRetainedDesc, float64(s.retained()))
	e.gauge(slotSafeDesc, float64(s.SafeWALSize))
	e.gauge(slotOverDesc, delivery.Bit(s.OverLimit != ""))

	for _, status := range []string{"reserved", "extended", "unreserved", "lost"} {
		e.gauge(slotStatusDesc, delivery.Bit(s.WALStatus == status), status)
	}
}
