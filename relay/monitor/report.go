package monitor

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"

	"walrelay/postgres"
	"walrelay/postgres/deadletter"
	"walrelay/postgres/settle"
	"walrelay/postgres/slot"
	"walrelay/postgres/state"
	"walrelay/postgres/table"
	"walrelay/replication/reconcile"
	"walrelay/sink"
)

// gapNotice is how long Status.ToDo warns that events in a range of undelivered WAL may be missing.
const gapNotice = 24 * time.Hour

// NoLeader begins the ToDo for an outbox without a leader.
const NoLeader = "No relay is active: nothing is published"

// Status returns the current state of the relay.
func (m *Monitor) Status() Status {
	snap := m.snapshot()
	s := Status{
		Now: time.Now(), DownSince: snap.DownSince,
		Mode: snap.Mode, Why: snap.ModeReason, Phase: snap.Phase, Since: snap.Progress.Since, Ready: true,
		InFlight: snap.Progress.Counts.InFlight, InFlightBytes: snap.Progress.Counts.Bytes, Unsettled: snap.Progress.Counts.Unsettled,
		Poll: snap.Poll, LastMessage: snap.LastMessage, Last: m.lastFailure(snap),
		Flow: Flow{
			Table: m.target.Outbox.Table.String(), Topics: snap.Topics, AllTopics: snap.TopicCount,
			Published: snap.Progress.Published, Latency: m.history.latencies(),
		},
	}

	s.History, s.Rate = m.history.series()
	if m.target.Pooled != nil {
		s.Rate = m.rate.Load()
	}
	if snap.Standby {
		s.Phase = "standby" // also before the first session
	}
	if snap.PausedSince != nil {
		s.Phase = "paused"
		s.Since = *snap.PausedSince
	}

	if err := m.ready(snap); err != nil {
		s.Ready = false
		s.Reason = err.Error()
	}
	if s.Last != nil {
		s.Last.Over = m.hasRecovered(snap, s.Last.At)
	}

	contact := m.contact.get()
	s.LastContact = contact.last(snap.Progress)
	if contact.silent(snap.Progress, s.Now) {
		s.Silent = true
		s.DownSince = new(s.LastContact)
		s.ToDo = append(s.ToDo, silenceToDo(s.Now.Sub(s.LastContact)))
	}

	if snap.KafkaErr != nil && !errors.Is(snap.KafkaErr, sink.ErrUntried) {
		s.ToDo = append(s.ToDo, ToDo{"Kafka is unreachable: events wait in PostgreSQL until a broker accepts the relay", "walrelay doctor  # tests each broker"})
	}

	for _, cause := range delayCauses(snap, m.current()) {
		s.ToDo = append(s.ToDo, ToDo{"Other topics can be delayed, because " + cause.Text, cause.Command})
	}

	if why := snap.Fallback; why != nil {
		s.ToDo = append(s.ToDo, ToDo{"The table is polled: " + why.Reason, why.Remedy})
	}
	if since := snap.ThrottledSince; !since.IsZero() {
		s.ToDo = append(s.ToDo, ToDo{"Kafka has been throttling the relay since " + since.UTC().Format(time.RFC3339) + ": a quota is exceeded",
			"kafka-configs.sh --bootstrap-server \"$KAFKA_BROKERS\" --describe --entity-type clients  # or users; raise the quota that the log names"})
	}
	if keys := snap.BlockedKeys; snap.KeyLimit.Near(keys) {
		s.ToDo = append(s.ToDo, ToDo{snap.KeyLimit.Warning(keys), deadletter.KeyAdvice(keys)})
	}
	if err := snap.RetentionErr; err != nil {
		s.ToDo = append(s.ToDo, retentionToDo(err))
	}

	if current := m.current(); current != nil {
		s.Outdated = s.Silent || contact.outdates(current, s.Now)
		m.addCurrent(&s, current, snap)
	}

	unsampled := s.Counted == nil || snap.streaming() // the first sample can precede the slot
	if s.Slot == nil && unsampled && snap.Poll == nil && !snap.Standby {
		s.Slot = snap.Slot.status(m.target.Slot.Names.Slot())
	}
	if s.Slot != nil {
		s.Settled = snap.SettledLSN.String()
	}

	s.addGap(m.lastGap(snap.Gap), m.target.Outbox.Program)
	return s
}

// addCurrent adds the figures of a sample, and the conditions that it shows.
func (m *Monitor) addCurrent(s *Status, current *sample, snap Snapshot) {
	latest := current.updated(snap)
	s.addSample(&m.target, latest, m.lag(current), snap.KeptRows)
	s.CatchingUp = s.Ready && !s.Outdated && latest.catchingUp(snap)

	if latest.reportsLock(snap) {
		s.ToDo = append(s.ToDo, latest.lockToDo(snap))
	}

	s.ToDo = append(s.ToDo, m.ignoredToDo(snap, current)...)
	s.ToDo = append(s.ToDo, m.filterToDo(current)...)
	if latest.SlotLag != nil && !latest.predatesStream(snap) {
		s.LagSeconds = new(latest.slotLagNow().Unconfirmed.Seconds())
		if !s.Outdated && !latest.catchingUp(snap) {
			s.ToDo = append(s.ToDo, latest.slotToDo(snap)...)
		}
	}

	betweenSessions := snap.DownSince != nil && (time.Since(*snap.DownSince) < sampleInterval || latest.AfterOutage)
	if latest.lacksLeader() && !s.Outdated && !betweenSessions && !snap.restartsForTopic() {
		s.ToDo = append(s.ToDo, ToDo{NoLeader + ". This relay is running, but has not become the leader", "walrelay doctor"})
	}
}

// Peek returns the status of an outbox from PostgreSQL, without a running relay.
func Peek(ctx context.Context, t Target) (Status, error) {
	smp := t.newSampler(func() Snapshot { return Snapshot{} })
	pool := postgres.NewPool(t.Outbox.Database, 1)
	defer pool.CloseIdle()

	latest, err := smp.peek(ctx, pool)
	if err != nil {
		return Status{}, err
	}

	timeouts, err := latest.timeouts()
	if err != nil {
		return Status{}, err
	}

	var stall []ToDo
	err = pool.With(ctx, func(conn *pgx.Conn) (err error) {
		smp.conn = conn
		stall, err = smp.peekSlot(ctx, &latest)
		return err
	})
	if err != nil {
		return Status{}, err
	}

	latest.Counted = latest.Counted && (stall == nil || !latest.WALOnly || latest.Pending > 0)
	t.DropsSlot = t.DropsSlot && latest.HasLeader

	s := Status{Reason: "no relay answers", Flow: Flow{Table: t.Outbox.Table.String()}, ToDo: append(stall, timeouts...)}
	s.addSample(&t, &latest, latest.Oldest, nil)
	if latest.lacksLeader() {
		s.ToDo = append(s.ToDo, ToDo{NoLeader, "walrelay run"})
	}

	s.addGap(latest.Gap, t.Outbox.Program)
	return s, nil
}

func (s *Status) addSample(t *Target, latest *sample, lag time.Duration, marking *reconcile.KeptRows) {
	s.Backlog = latest.backlog(lag)
	s.ToDo = append(s.ToDo, latest.toDo()...)
	if latest.LeavingKeep {
		s.ToDo = append(s.ToDo, leavingKeepToDo(marking))
	}
	if latest.Slot == nil {
		return
	}

	s.Slot = latest.Slot.status(t.Slot.Names.Slot())
	kept := latest.WALOnly || latest.Slot.AwaitsStandbys // by the disk guard
	if room := t.Slot.Headroom(latest.Slot.Status); t.DropsSlot && room >= 0 && !kept && !latest.Slot.Lost() {
		s.BytesUntilDrop = &room
	}

	if t.PollingOnly && latest.Slot.ActivePID == 0 {
		s.ToDo = append(s.ToDo, unreadSlotToDo(s.Slot.Slot, latest.WALOnly))
	}
}

// unreadSlotToDo is the advice for a slot that a relay with RELAY_MODE=polling has left behind.
func unreadSlotToDo(name string, walOnly bool) ToDo {
	text := fmt.Sprintf("Slot %s retains WAL, but RELAY_MODE=polling does not read it", name)
	if walOnly {
		return ToDo{text, slot.UnreadAdvice}
	}
	return ToDo{text + "; drop it unless the relay polls only temporarily", "walrelay slot drop"}
}

func (s *SlotState) status(name string) *Slot {
	out := &Slot{Slot: name, Current: s.Current.String(), Confirmed: s.ConfirmedFlush.String(),
		WALStatus: s.WALStatus, SafeWALSize: s.SafeWALSize}
	if s.Slot {
		out.LagBytes = s.lag()
		out.RetainedBytes = s.retained()
	}
	return out
}

// toDo lists the sampled conditions that need an operator.
func (s *sample) toDo() []ToDo {
	all := slices.Clone(s.Sharding.toDo)
	for _, hidden := range s.Hidden {
		all = append(all, ToDo{"This status is incomplete: " + hidden.Reason, hidden.Remedy})
	}

	if !s.Paused.Since.IsZero() {
		all = append(all, ToDo{"Paused since " + s.Paused.Since.UTC().Format(time.RFC3339) + ": nothing is published", "walrelay resume"})
	}

	rows := map[string]int64{}
	for _, a := range s.DeadLetters {
		rows[a.Reason] += a.Rows
	}

	if poison, blocked := rows[string(settle.Poison)], rows[string(settle.Blocked)]; poison+blocked > 0 {
		text := "1 row is dead-lettered because it cannot be published"
		if poison != 1 {
			text = fmt.Sprintf("%d rows are dead-lettered because they cannot be published", poison)
		}
		if blocked > 0 {
			text += fmt.Sprintf(", blocking %d more", blocked)
		}
		all = append(all, ToDo{text + s.firstPoisonText(poison), "walrelay dead-letter list"})
	}

	if rows[string(settle.Paused)] > 0 && len(s.Paused.Topics) == 0 {
		all = append(all, ToDo{"Rows wait in the dead-letter table until their topic is available and its earlier rows are published",
			"walrelay dead-letter list"})
	}

	for _, topic := range slices.Sorted(maps.Keys(s.Paused.Topics)) {
		all = append(all, ToDo{"Topic " + topic + " is paused: its rows go to the dead-letter table", "walrelay resume --topic " + topic})
	}

	if s.Slot != nil && s.Slot.OverLimit != "" {
		all = append(all, s.diskToDo())
	}

	return all
}

func (s *sample) diskToDo() ToDo {
	text := "The database's disk is at risk: " + s.Slot.OverLimit
	if !s.Paused.Since.IsZero() {
		return ToDo{text + ". The slot does not advance while the relay is paused", "walrelay resume"}
	}
	return ToDo{text, "walrelay doctor  # shows whether the relay or an open transaction retains the WAL"}
}

// firstPoisonText returns a clause that identifies the first of so many poison rows, or "".
func (s *sample) firstPoisonText(rows int64) string {
	first := s.FirstPoison
	if first.EventID == "" {
		return ""
	}

	text := "event " + first.EventID
	if first.Topic != "" {
		text += " for topic " + first.Topic
	}
	if first.Error != "" {
		text += " (" + first.Error + ")"
	}
	text = strings.Join(strings.Fields(text), " ") // the page would take an indented line of these values for SQL

	if rows == 1 {
		return ": " + text
	}
	return "; the first is " + text
}

// lacksLeader is false if the shard count differs, because relays with the stored count hold other locks.
func (s *sample) lacksLeader() bool { return !s.HasLeader && s.Sharding.mismatch == nil }

// awaitingTopic returns the number of dead letters whose topic is missing or not authorized.
func (s *sample) awaitingTopic() (rows int64) {
	for _, group := range s.DeadLetters {
		if group.Reason == string(settle.Poison) && group.Code == "topic" {
			rows += group.Rows
		}
	}
	return rows
}

// leavingKeepToDo describes the change from keep. Only the leader knows its progress, so kept is nil in other relays.
func leavingKeepToDo(kept *reconcile.KeptRows) ToDo {
	todo := ToDo{"The change from RELAY_AFTER_PUBLISH=keep is in progress: a lost slot cannot be recovered automatically yet",
		"none: a leader with mark completes it, once it has marked the rows that keep has published"}
	if kept == nil {
		return todo
	}

	todo.Text += fmt.Sprintf(". This session has read %d%% of the table and marked %d rows", kept.Percent, kept.Marked)
	if kept.Locked > 0 {
		todo.Text += fmt.Sprintf(". Other transactions have locked %d of the remaining rows", kept.Locked)
	}
	if kept.WaitsFor != "" {
		todo.Text += ". It waits for " + kept.WaitsFor
	}

	return todo
}

// RetentionFails begins the ToDo for a failed retention round.
const RetentionFails = "Retention fails, so the table keeps growing: "

func retentionToDo(err error) ToDo {
	if fatal, ok := errors.AsType[*postgres.FatalError](err); ok && fatal.Remedy != "" {
		return ToDo{RetentionFails + fatal.Reason, fatal.Remedy}
	}
	return ToDo{RetentionFails + err.Error(), "walrelay doctor"}
}

// backlog converts the sample. oldest is the current age of the oldest pending row.
func (s *sample) backlog(oldest time.Duration) Backlog {
	w := Backlog{Counted: &s.At, HasLeader: &s.HasLeader, DeadLetters: s.DeadLetters, PausedTopics: slices.Sorted(maps.Keys(s.Paused.Topics))}
	if s.lagKnown() {
		w.Oldest = new(oldest.Seconds())
	}
	if s.sized() && s.lagKnown() { // programs expect Oldest wherever there is Pending
		w.Pending = &s.Pending
	}
	if !s.Paused.Since.IsZero() {
		w.Paused = &s.Paused.Since
	}
	return w
}

func (s *Status) addGap(g state.Gap, p table.Program) {
	if g.At.IsZero() {
		return
	}

	s.Gap = &Gap{Cause: g.Cause, From: g.From.String(), To: g.To.String(), At: g.At, Open: g.Open, Recovery: g.Recovery()}
	if g.Unrecovered() && (g.Open || time.Since(g.At) < gapNotice) {
		s.ToDo = append(s.ToDo, ToDo{g.Summary(), g.Remedy(p)})
	}
}

// lastGap returns the latest range of WAL that the stream did not deliver: either the one stored in
// walrelay_state, or own, which this process detected.
func (m *Monitor) lastGap(own *state.Gap) (g state.Gap) {
	if s := m.latest.Load(); s != nil {
		g = s.Gap
	}

	if own != nil && (own.At.After(g.At) || own.At.Equal(g.At) && g.Open) {
		g = *own
	}
	return g
}

// lastFailure returns the later of the last session error and Kafka's last rejection, or nil.
func (m *Monitor) lastFailure(snap Snapshot) *Failure {
	rejection := snap.LastRejection
	if f := m.lastSessionError(snap.Progress); f != nil && !rejection.At.After(f.At) {
		return new(*f)
	}

	if rejection.At.IsZero() {
		return nil
	}

	f := &Failure{Reason: rejection.Reason, Text: rejection.Text, At: rejection.At, Server: Kafka}
	if rejection.Reason == "schema_registry" {
		f.Server = schemaRegistry
	}
	if rejection.Topic != "" {
		f.Text = "topic " + rejection.Topic + ": " + f.Text
	}
	return f
}

// hasRecovered reports whether the relay works again after an error at the given time. A new session alone does
// not show that, because it may fail in the same way.
func (m *Monitor) hasRecovered(snap Snapshot, failedAt time.Time) bool {
	disconnected := snap.DownSince != nil || snap.SourceErr != nil || snap.KafkaErr != nil
	delayed := snap.oldestRecord() >= lateAfter || len(snap.UnavailableTopics) > 0 || len(snap.Delays) > 0
	if disconnected || delayed {
		return false
	}

	quiet := min(time.Since(failedAt), time.Since(snap.Progress.Since))
	return quiet >= sampleInterval || m.stall.lastAcked().After(failedAt)
}
