package checkpoint

import (
	"github.com/jackc/pglogrepl"

	"walrelay/outbox"
)

// Letters is the former name of DeadLetterBuffer.
//
// Deprecated: use DeadLetterBuffer.
type Letters = DeadLetterBuffer

// NewLetters is the former name of NewDeadLetterBuffer.
//
// Deprecated: use NewDeadLetterBuffer.
func NewLetters(keys bool) *Letters { return NewDeadLetterBuffer(keys) }

// Letter is the former name of DeadLetter.
//
// Deprecated: use DeadLetter.
type Letter = DeadLetter

// LetterColumns is the former name of DeadLetterColumns.
//
// Deprecated: use DeadLetterColumns.
type LetterColumns = DeadLetterColumns

// HoldReason is the former name of DeadLetterReason.
//
// Deprecated: use DeadLetterReason.
type HoldReason = DeadLetterReason

// Behind is the former name of Blocked.
//
// Deprecated: use Blocked.
const Behind = Blocked

// Parked is the former name of BlockedKeys.
//
// Deprecated: use BlockedKeys.
type Parked = BlockedKeys

// Park is the former name of Block.
//
// Deprecated: use Block.
func (p *Parked) Park(topic string, key []byte, at outbox.Position) { p.Block(topic, key, at) }

// Waits is the former name of Blocks.
//
// Deprecated: use Blocks.
func (p *Parked) Waits(topic string, key []byte, at outbox.Position) bool {
	return p.Blocks(topic, key, at)
}

// Unkept is the former name of RowGone.
//
// Deprecated: use RowGone.
const Unkept = RowGone

// Timed is the former name of TimestampTarget.
//
// Deprecated: use TimestampTarget.
func Timed(table outbox.Table, cols outbox.Columns, after AfterPublish) Subject {
	return TimestampTarget(table, cols, after)
}

// On is the former name of Enabled.
//
// Deprecated: use Enabled.
func (l *Letters) On() (on bool, why string) { return l.Enabled() }

// Off is the former name of Disable.
//
// Deprecated: use Disable.
func (l *Letters) Off(why string) { l.Disable(why) }

// Keys is the former name of BlocksKeys.
//
// Deprecated: use BlocksKeys.
func (l *Letters) Keys() bool { return l.BlocksKeys() }

// Parked is the former name of BlockedKeys.
//
// Deprecated: use BlockedKeys.
func (l *Letters) Parked() *Parked { return l.BlockedKeys() }

// Hold is the former name of Add.
//
// Deprecated: use Add.
func (l *Letters) Hold(row Row, key []byte, at outbox.Position, letter Letter) {
	l.Add(row, key, at, letter)
}

// Waits is the former name of Contains.
//
// Deprecated: use Contains.
func (l *Letters) Waits(row Row) bool { return l.Contains(row) }

// Of is the former name of Get.
//
// Deprecated: use Get.
func (l *Letters) Of(row Row) Letter { return l.Get(row) }

// Condemn is the former name of MarkRejected.
//
// Deprecated: use MarkRejected.
func (l *Letters) Condemn(row Row, err error) { l.MarkRejected(row, err) }

// Condemned is the former name of Rejection.
//
// Deprecated: use Rejection.
func (l *Letters) Condemned(row Row) error { return l.Rejection(row) }

// Place is the former name of SettledPosition.
//
// Deprecated: use SettledPosition.
func (t *Tracker) Place() (at outbox.Position, token uint64) { return t.SettledPosition() }

// Known is the former name of PublishedPosition.
//
// Deprecated: use PublishedPosition.
func (t *Tracker) Known() (at outbox.Position, token uint64) { return t.PublishedPosition() }

// Remembered is the former name of MarkPersisted.
//
// Deprecated: use MarkPersisted.
func (t *Tracker) Remembered(token uint64) { t.MarkPersisted(token) }

// Told is the former name of ConfirmedToken.
//
// Deprecated: use ConfirmedToken.
func (t *Tracker) Told() (token uint64) { return t.ConfirmedToken() }

// Kept is the former name of MarkProgressStored.
//
// Deprecated: use MarkProgressStored.
func (t *Tracker) Kept(token uint64) { t.MarkProgressStored(token) }

// Rest is the former name of MarkProgressReplicated.
//
// Deprecated: use MarkProgressReplicated.
func (t *Tracker) Rest() { t.MarkProgressReplicated() }

// Unkept is the former name of Unpersisted.
//
// Deprecated: use Unpersisted.
func (t *Tracker) Unkept() int { return t.Unpersisted() }

// Through is the former name of FillRecord.
//
// Deprecated: use FillRecord.
func (t *Tracker) Through(token uint64, to *Saved) { t.FillRecord(token, to) }

// AddParked is the former name of AddDeadLetter.
//
// Deprecated: use AddDeadLetter.
func (t *Tracker) AddParked(row Row) (token uint64) { return t.AddDeadLetter(row) }

// Park is the former name of MarkDeadLetter.
//
// Deprecated: use MarkDeadLetter.
func (t *Tracker) Park(token uint64) { t.MarkDeadLetter(token) }

// Leave is the former name of Withdraw.
//
// Deprecated: use Withdraw.
func (t *Tracker) Leave(token uint64) { t.Withdraw(token) }

// Unanswered is the former name of InFlightTokens.
//
// Deprecated: use InFlightTokens.
func (t *Tracker) Unanswered() (tokens []uint64) { return t.InFlightTokens() }

// Place is the former name of StreamPosition.
//
// Deprecated: use StreamPosition.
func (s *Saved) Place() outbox.Position { return s.StreamPosition() }

// Rest is the former name of ReleaseIfIdle.
//
// Deprecated: use ReleaseIfIdle.
func (p *Pair) Rest() { p.ReleaseIfIdle() }

// Tell is the former name of ConfirmLatest.
//
// Deprecated: use ConfirmLatest.
func (t *Tracker) Tell() pglogrepl.LSN { return t.ConfirmLatest() }

// Room is the former name of Available.
//
// Deprecated: use Available.
func (t *Tracker) Room() (rows int, bytes int64) { return t.Available() }

// List is the former name of PublishedRows.
//
// Deprecated: use PublishedRows.
func (t *Tracker) List(at outbox.Position) (from outbox.Position, rows []Pending) {
	return t.PublishedRows(at)
}

// AddSaved is the former name of AddRecovered.
//
// Deprecated: use AddRecovered.
func (t *Tracker) AddSaved(rows []Pending) error { return t.AddRecovered(rows) }

// Begin is the former name of SetPosition.
//
// Deprecated: use SetPosition.
func (s *Saved) Begin(at outbox.Position) { s.SetPosition(at) }

// Zero is the former name of IsZero.
//
// Deprecated: use IsZero.
func (r Row) Zero() bool { return r.IsZero() }

// Known is the former name of IsComplete.
//
// Deprecated: use IsComplete.
func (r Row) Known() bool { return r.IsComplete() }

// Plain is the former name of IsCompact.
//
// Deprecated: use IsCompact.
func (i Identity) Plain() bool { return i.IsCompact() }

// Is is the former name of MatchSQL.
//
// Deprecated: use MatchSQL.
func (i Identity) Is(id string, witness string) string { return i.MatchSQL(id, witness) }

// Texts is the former name of KeyStrings.
//
// Deprecated: use KeyStrings.
func Texts(rows []Pending) (ids []string, witnesses []string) { return KeyStrings(rows) }

// Stream is the former name of SetRowEncoder.
//
// Deprecated: use SetRowEncoder.
func (buf *DeadLetterBuffer) Stream(record func() []byte) { buf.SetRowEncoder(record) }

// Matches reports whether p is a non-empty prefix of the given transaction.
//
// Deprecated: The relay no longer records XID. Compare Final.
func (p Part) Matches(xid uint32, final pglogrepl.LSN) bool {
	return p.Rows > 0 && p.XID == xid && p.Final == final
}
