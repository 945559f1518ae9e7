package delivery

import (
	"cmp"
	"errors"
	"log/slog"
	"slices"
	"sync/atomic"
	"time"

	"github.com/jackc/pglogrepl"
	"github.com/prometheus/client_golang/prometheus"

	"walrelay/checkpoint"
	"walrelay/internal/size"
	"walrelay/outbox"
	"walrelay/postgres/deadletter"
	"walrelay/postgres/settle"
	"walrelay/postgres/table"
)

// Router is the only source of an event's topic and record key. See router.Router.
type Router interface {
	Known(*outbox.Event) (topic string)
	Allows(topic string) bool
	Key(*outbox.Event) []byte
}

// DeadLetterOptions configure DeadLetters.
type DeadLetterOptions struct {
	Buffer      *settle.DeadLetterBuffer // nil if the relay halts at a poison row
	Router      Router
	Program     table.Program
	MemoryLimit size.Bytes         // RELAY_MEMORY_LIMIT, which limits the blocked keys
	Memory      MemoryCounter      // may be nil
	Discarded   prometheus.Counter // if set, counts the unpublishable rows that got no dead letter because they were marked
	Registry    prometheus.Registerer
	Log         *slog.Logger
}

// DeadLetters decides which rows go to the dead-letter table, and buffers and counts them. Only the active
// session's goroutine may modify it.
type DeadLetters struct {
	Buffer    *settle.DeadLetterBuffer
	Diversion Diversion
	KeyLimit  deadletter.KeyLimit // constant

	router Router
	log    *slog.Logger
	report *deadLetterReport
	known  Known

	// former stands in for Buffer in a relay that halts, and knows only the completed dead letters. See SetFormer.
	former *settle.DeadLetterBuffer

	memory   MemoryCounter
	reserved int64 // bytes in memory

	count    atomic.Int64 // dead letters not yet published or discarded, including buffered ones
	rejected atomic.Int64 // poison rows since the process started
	skipped  atomic.Int64
}

// NewDeadLetters registers the dead-letter metrics.
func NewDeadLetters(o DeadLetterOptions) *DeadLetters {
	limit := deadletter.KeyLimitFor(o.MemoryLimit)
	d := &DeadLetters{Buffer: o.Buffer, KeyLimit: limit, router: o.Router, log: o.Log, report: newDeadLetterReport(o), memory: o.Memory}
	if o.Buffer != nil {
		o.Buffer.OnResult = d.onResult
	}
	return d
}

// onResult receives the fate of a buffered row from the Settler. Until then it may still get no dead
// letter, because the table's row can be marked or deleted already.
func (d *DeadLetters) onResult(row checkpoint.Row, key []byte, deadLetter settle.DeadLetter, result settle.Outcome) {
	if result != settle.Touched {
		d.count.Add(-1)
		d.skipped.Add(1)
	}
	d.report.row(row, key, deadLetter, result)
}

// Topic returns the topic of an event, ignoring an invalid per-row override. It returns "" if the
// event cannot be routed.
func (d *DeadLetters) Topic(ev *outbox.Event) string { return d.router.Known(ev) }

// Key returns the record key of an event as the dead-letter table stores it.
func (d *DeadLetters) Key(ev *outbox.Event) []byte { return d.known.KeyFormat.Stored(d.router.Key(ev)) }

// Reject dead-letters a row that failed with err. If that is not possible, it returns the error
// with which the relay must halt. ev may be incomplete.
func (d *DeadLetters) Reject(ev *outbox.Event, row checkpoint.Row, at outbox.Position, err error) *PoisonError {
	on, why := d.Buffer.Enabled()
	if !row.IsComplete() { // a row without ids cannot be copied from the outbox
		var columns settle.DeadLetterColumns
		if on {
			columns = d.Buffer.Columns()
		}
		advice := renameAdvice(err, columns)
		return &PoisonError{Row: row, Position: at, Err: err, haltReason: cmp.Or(advice, why), mayBeRenamed: advice != ""}
	}
	if !on {
		return &PoisonError{Row: row, Position: at, Err: err, haltReason: why}
	}

	deadLetter := CauseOf(err)
	deadLetter.KeyUnknown = ev.KeyUnread
	deadLetter.KeepRecord = errors.Is(err, ErrPayloadUnknown)
	d.add(ev, row, at, deadLetter)

	if deadLetter.Reason != settle.Poison {
		return nil
	}
	if !d.Buffer.BlocksKeys() { // later rows overtake this one, so it needs its dead letter even if the session ends first
		d.Buffer.MarkRejected(row, err)
	}

	d.rejected.Add(1)
	return nil
}

// Covers reports whether a streamed row was dead-lettered before, so that the stream must not publish it.
// It may miss a row that blocks its key, which BlockReason finds.
func (d *DeadLetters) Covers(row checkpoint.Row, at outbox.Position, committed time.Time) bool {
	if len(d.known.Unblocking) > 0 && d.known.Unblocking[row.WithOrigin(0, 0)] == (outbox.Position{LSN: at.LSN, Ordinal: at.Ordinal}) {
		return true
	}

	if origin, done := d.known.Completed[row.WithOrigin(0, 0)]; done && origin.Precedes(at.LSN, committed) {
		return false // the writer has sent the event again, for example after correcting it
	}
	return cmp.Or(d.Buffer, d.former).DoneAt(row, at)
}

// AddIfBlocked dead-letters a row if an earlier dead letter blocks its key on its topic or the
// topic is diverted, and reports whether it did. It returns false for a row whose topic or key is
// unknown: that row must be dead-lettered as unpublishable, which blocks every row that could follow it.
// So must a row of an unlisted topic, so that operators can select all such rows by their code.
func (d *DeadLetters) AddIfBlocked(ev *outbox.Event, row checkpoint.Row, at outbox.Position) bool {
	reason := d.BlockReason(ev, row, at)
	if reason != "" {
		d.AddBlocked(ev, row, at, reason)
	}
	return reason != ""
}

// BlockReason returns why the row must wait in the dead-letter table, or "".
func (d *DeadLetters) BlockReason(ev *outbox.Event, row checkpoint.Row, at outbox.Position) settle.DeadLetterReason {
	if d.Buffer.BlockedKeys().Len() == 0 && len(d.Diversion.topics) == 0 {
		return ""
	}

	topic := d.Topic(ev)
	switch {
	case topic == "", ev.KeyUnread:
	case d.Buffer.BlockedKeys().Blocks(topic, d.Key(ev), at) && d.router.Allows(topic):
		return settle.Blocked
	case slices.Contains(d.Diversion.topics, topic) && row.IsComplete() && d.router.Allows(topic):
		return settle.Paused
	}

	return ""
}

// AddBlocked dead-letters a row for the reason that BlockReason returned.
func (d *DeadLetters) AddBlocked(ev *outbox.Event, row checkpoint.Row, at outbox.Position, reason settle.DeadLetterReason) {
	d.add(ev, row, at, settle.DeadLetter{Reason: reason})
}

func (d *DeadLetters) add(ev *outbox.Event, row checkpoint.Row, at outbox.Position, deadLetter settle.DeadLetter) {
	if deadLetter.Topic == "" {
		deadLetter.Topic = d.Topic(ev)
	}
	d.Buffer.Add(row, d.Key(ev), at, deadLetter)
	d.count.Add(1)
	d.onResize()
}

// SetRows sets the number of open dead letters at the start of a session. The count stays accurate
// because only the leader adds or completes dead letters.
func (d *DeadLetters) SetRows(rows int) {
	d.count.Store(int64(rows))
	d.onResize()
}

// Rows returns the number of dead letters that are neither published nor discarded.
func (d *DeadLetters) Rows() int { return int(d.count.Load()) }

func (d *DeadLetters) onResize() {
	keys, _ := d.Buffer.Counts()
	d.ReserveMemory(keys, len(d.known.Completed)+len(d.known.Unblocking))
	d.report.warnIfGrowing(d.Rows())
	d.report.warnIfNearLimit(keys, d.KeyLimit)
}

// WarnIfOmitted logs if a stream that starts at an LSN can deliver dead-lettered rows that Covers does not know.
// replays is Session.Replays.
func (d *DeadLetters) WarnIfOmitted(confirmed pglogrepl.LSN, replays bool) {
	if slices.ContainsFunc(d.known.Omitted, func(o deadletter.Omitted) bool { return o.Replayable(confirmed, replays) }) {
		d.log.Warn("the slot can replay more dead-lettered events than the relay remembers: older ones may be published, even if they were retried or discarded",
			"limit", deadletter.MaxRemembered, "lsn", confirmed.String())
	}
}

// CauseOf converts an error to the metadata of a dead letter. An error with a DeadLetter method
// supplies the topic and the error code.
func CauseOf(err error) settle.DeadLetter {
	deadLetter := settle.DeadLetter{Reason: settle.Poison, Code: "rejected", Err: err.Error()}
	var known interface {
		error
		DeadLetter() (topic, code string)
	}
	if errors.As(err, &known) {
		deadLetter.Topic, deadLetter.Code = known.DeadLetter()
	}

	if _, paused := errors.AsType[*PausedError](err); paused {
		deadLetter.Reason = settle.Paused
		deadLetter.Code = ""
		deadLetter.Err = ""
	}

	return deadLetter
}

// rowGoneError returns the error for a row that cannot be dead-lettered, because the application
// has deleted it and its WAL record was too large to buffer.
func (d *DeadLetters) rowGoneError(row checkpoint.Row) error {
	deadLetter := d.Buffer.Get(row)
	why := deadLetter.Err
	switch deadLetter.Reason {
	case settle.Blocked:
		why = "an earlier row with the same key and topic is dead-lettered"
	case settle.Paused:
		why = (&PausedError{Topic: deadLetter.Topic, program: d.report.program}).Error()
	}

	return &PoisonError{Row: row, Position: deadLetter.Position, Err: errors.New(why),
		haltReason: "the application has deleted the row, and it is too large to rebuild from the WAL"}
}

// PoisonTotal returns the number of poison rows since the process started, whether or not their dead letters were stored.
func (d *DeadLetters) PoisonTotal() float64 { return float64(d.rejected.Load()) }

// Skipped returns the number of rows since the process started that were marked or deleted before they got their dead letters.
func (d *DeadLetters) Skipped() int64 { return d.skipped.Load() }
