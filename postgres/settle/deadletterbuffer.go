package settle

import (
	"context"
	"maps"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/jackc/pgx/v5"

	"walrelay/checkpoint"
	"walrelay/outbox"
)

// DeadLetterReason is the reason why a row was dead-lettered.
type DeadLetterReason string

const (
	Poison  DeadLetterReason = "poison" // the row cannot be published
	Blocked DeadLetterReason = "behind" // an earlier row with the same key and topic is dead-lettered
	Paused  DeadLetterReason = "paused" // the row's topic is paused
)

// DeadLetter is the metadata stored with a dead-lettered row.
type DeadLetter struct {
	Reason   DeadLetterReason
	Topic    string          // the row's topic, ignoring an invalid override; "" if unknown
	Position outbox.Position // stream position; zero if the row was polled
	Code     string          // machine-readable error code
	Err      string

	// KeyUnknown is set if the row has a record key that could not be read. It may be any key.
	KeyUnknown bool

	// KeepRecord is set if the streamed row has a value that the outbox row lacks, so that both must be stored.
	KeepRecord bool

	key    *string // the record key; nil if there is none or it is unknown
	record []byte  // the streamed row as JSON; nil if the row was polled
	gone   bool    // the row was deleted from the outbox, so record is the only copy
	reload bool    // reload the blocked keys once this is written: the stored row may show its key
}

// DeadLetterColumns maps an outbox row, called w.o in SQL, to the columns of the dead-letter table,
// which may have different names and types.
type DeadLetterColumns struct {
	ID, EventID string   // the columns that identify a row
	Unique      string   // quoted column list of the dead-letter table's unique index
	Names       []string // quoted names of the columns to write
	Values      []string // an SQL expression for each of Names
	Key         string   // SQL expression for the record key, as text; w.key is the one passed to Add
	Open        string   // SQL condition that the row is still pending
	Displace    bool     // a new row may reuse the id of an old dead letter; see displace.go

	// IncludeMarked gives streamed rows a dead letter even if they are already marked, once a deleted row
	// has one. That row may be a duplicate, and its key would end on it otherwise.
	IncludeMarked bool

	// InStream, if set, is the SQL condition for storing the row's position. If an update of the key
	// has moved the row to another shard, that shard would take the position for its own progress.
	InStream string

	// FromRecord, if set, is the SQL expression that rebuilds a deleted outbox row from the text
	// w.record, the result of the row encoder. The default is json_populate_record.
	FromRecord string

	// Prepare, if set, may rewrite the records of a statement before it runs. Unused records are empty.
	Prepare func(ctx context.Context, conn *pgx.Conn, records []string) error

	// Explain, if set, returns the error to report if the statement with these records has failed.
	Explain func(ctx context.Context, conn *pgx.Conn, records []string, failure error) error
}

// DeadLetterBuffer queues dead letters until a Settler writes them, and tracks the keys that they
// block. It maintains two invariants:
//
// While a row is dead-lettered, no later row of its key is published to its topic (if BlocksKeys is
// true).
//
// Dead letters are written in source order, and an outbox row is settled no earlier than the
// statement that writes its dead letter.
//
// The buffer outlives sessions, which run one at a time. Only the source's goroutine calls Begin,
// Disable, BlockedKeys, Done, Add and Rejection. A nil buffer is disabled and empty.
type DeadLetterBuffer struct {
	// OnResult, if set, is called on the Settler's goroutine once the fate of a dead letter is known. The result is
	// Touched if the dead letter is stored. Otherwise it is Marked or RowGone, for a row that was marked or deleted first.
	OnResult func(row checkpoint.Row, key []byte, deadLetter DeadLetter, result Outcome)

	blocksKeys     bool // a dead letter blocks later rows of its key
	enabled        bool
	disabledReason string // why dead-lettering is disabled
	columns        DeadLetterColumns
	encodeRow      func() []byte               // encodes the current streamed row as JSON; nil when polling
	done           map[checkpoint.Row]struct{} // dead letters that have been published or discarded
	blocked        BlockedKeys
	needless       map[checkpoint.Row]outbox.Position // the session's copy of mu.needless

	waiting       atomic.Int64 // len(mu.queue)
	bytes         atomic.Int64 // total size of the queued rows' JSON
	blockedCount  atomic.Int64 // copy of blocked.Len() that other goroutines may read
	rejectedCount atomic.Int64 // len(mu.rejected)
	stale         atomic.Bool  // blocked may contain a key that has no dead letter
	mu            struct {
		sync.Mutex
		deadLetters map[checkpoint.Row]DeadLetter
		queue       []checkpoint.Row // oldest first

		rejected map[checkpoint.Row]error // kept until the dead letter is written

		// needless holds streamed rows that were dead-lettered although they were already settled.
		// Finding one restarts the session, which would never end if the next one replayed it too.
		needless map[checkpoint.Row]outbox.Position
	}
}

// NewDeadLetterBuffer returns an empty buffer. If blocksKeys is true, a dead letter blocks later
// rows of its key.
func NewDeadLetterBuffer(blocksKeys bool) *DeadLetterBuffer {
	buf := &DeadLetterBuffer{blocksKeys: blocksKeys}
	buf.mu.deadLetters = map[checkpoint.Row]DeadLetter{}
	buf.mu.rejected = map[checkpoint.Row]error{}
	buf.mu.needless = map[checkpoint.Row]outbox.Position{}
	return buf
}

// Enabled reports whether rows can be dead-lettered and, if not, why.
func (buf *DeadLetterBuffer) Enabled() (on bool, why string) {
	if buf == nil {
		return false, ""
	}
	return buf.enabled, buf.disabledReason
}

// BlocksKeys reports whether a dead letter blocks later rows of its key.
func (buf *DeadLetterBuffer) BlocksKeys() bool { return buf.blocksKeys }

// Begin starts a session with the contents of the dead-letter table: the blocked keys, and the rows
// whose dead letters have been published or discarded. It drops dead letters that the previous
// session did not write, because their rows will be read again.
func (buf *DeadLetterBuffer) Begin(columns DeadLetterColumns, blocked BlockedKeys, done map[checkpoint.Row]struct{}) {
	buf.enabled = true
	buf.disabledReason = ""
	buf.columns = columns
	buf.encodeRow = nil
	buf.blocked = blocked
	buf.done = done
	buf.stale.Store(false)
	buf.blockedCount.Store(int64(buf.blocked.Len()))

	buf.mu.Lock()
	defer buf.mu.Unlock()

	buf.needless = maps.Clone(buf.mu.needless)
	clear(buf.mu.deadLetters)
	buf.mu.queue = nil
	buf.waiting.Store(0)
	buf.bytes.Store(0)
}

// SetRowEncoder sets the function that encodes the current streamed row as JSON. If the application
// deletes a row before its dead letter is written, that JSON is the only copy.
func (buf *DeadLetterBuffer) SetRowEncoder(record func() []byte) {
	if buf != nil {
		buf.encodeRow = record
	}
}

// Columns returns the mapping that was passed to Begin.
func (buf *DeadLetterBuffer) Columns() DeadLetterColumns { return buf.columns }

// Disable starts a session in which rows cannot be dead-lettered.
func (buf *DeadLetterBuffer) Disable(why string) {
	buf.Begin(DeadLetterColumns{}, BlockedKeys{}, nil) // the table may have been dropped while keys were blocked
	buf.enabled = false
	buf.disabledReason = why
}

// BlockedKeys returns the keys that dead letters currently block.
func (buf *DeadLetterBuffer) BlockedKeys() *BlockedKeys {
	if buf == nil {
		return new(BlockedKeys)
	}
	return &buf.blocked
}

// Add queues a dead letter for the row and blocks its key on the dead letter's topic. If the key is
// unknown, it blocks all keys of that topic.
func (buf *DeadLetterBuffer) Add(row checkpoint.Row, key []byte, at outbox.Position, deadLetter DeadLetter) {
	switch {
	case !buf.blocksKeys, deadLetter.Reason == Paused: // a pause already blocks the whole topic
	case deadLetter.KeyUnknown:
		deadLetter.reload = !buf.blocked.blocksAll(deadLetter.Topic, at)
		buf.blocked.BlockAll(deadLetter.Topic, at)
	default:
		buf.blocked.Block(deadLetter.Topic, key, at)
	}

	buf.blockedCount.Store(int64(buf.blocked.Len()))
	deadLetter.Position = at
	if key != nil {
		deadLetter.key = new(string(key))
	}
	if buf.encodeRow != nil {
		deadLetter.record = buf.encodeRow()
	}

	buf.mu.Lock()
	defer buf.mu.Unlock()

	before, again := buf.mu.deadLetters[row]
	if again && before.Position.LSN != 0 && before.Position.Before(at) { // the event was written twice
		if before.Reason != Poison { // as in the table, only an unpublishable one is replaced
			before.reload = before.reload || deadLetter.Reason == Poison
			buf.mu.deadLetters[row] = before
			return
		}
		deadLetter.reload = true
		again = false
		buf.mu.queue = slices.DeleteFunc(buf.mu.queue, func(queued checkpoint.Row) bool { return queued == row })
	}

	if !again {
		// A broker may reject a streamed row after later rows were dead-lettered. Those are still
		// queued, because nothing after a row in flight is settled.
		i := len(buf.mu.queue)
		for i > 0 && at.LSN != 0 && at.Before(buf.mu.deadLetters[buf.mu.queue[i-1]].Position) {
			i--
		}
		buf.mu.queue = slices.Insert(buf.mu.queue, i, row)
	}

	buf.mu.deadLetters[row] = deadLetter
	buf.waiting.Store(int64(len(buf.mu.queue)))
	buf.bytes.Add(deadLetter.size() - before.size())
}

// usesRecord reports whether the statement receives the streamed row, and so needs no outbox row.
func (d *DeadLetter) usesRecord() bool { return d.record != nil && (d.gone || d.KeepRecord) }

func (d *DeadLetter) size() int64 {
	if d.key == nil {
		return int64(len(d.record))
	}
	return int64(len(d.record) + len(*d.key))
}

// Bytes returns the total size of the row copies in the buffer.
func (buf *DeadLetterBuffer) Bytes() int64 {
	if buf == nil {
		return 0
	}
	return buf.bytes.Load()
}

// markRemoved records that the row was deleted from the outbox. It reports whether the buffer has a
// copy from which the dead letter can still be written.
func (buf *DeadLetterBuffer) markRemoved(row checkpoint.Row) bool {
	buf.mu.Lock()
	defer buf.mu.Unlock()

	deadLetter, ok := buf.mu.deadLetters[row]
	if !ok || deadLetter.record == nil {
		return false
	}

	deadLetter.gone = true
	buf.mu.deadLetters[row] = deadLetter
	return true
}

// maxNeedless bounds mu.needless. A session that skips this many rows has made progress.
const maxNeedless = 1 << 17

// markNeedless records that a queued dead letter is for a row that was already settled, and requests
// a reload of the blocked keys, because that row must not block its key.
func (buf *DeadLetterBuffer) markNeedless(row checkpoint.Row) {
	buf.mu.Lock()
	defer buf.mu.Unlock()

	if len(buf.mu.needless) >= maxNeedless {
		clear(buf.mu.needless)
	}

	buf.mu.needless[row] = buf.mu.deadLetters[row].Position
	buf.stale.Store(true)
}

// ForgetSettled forgets which rows needed no dead letter because they were settled. Call it between sessions if
// PostgreSQL has restarted, because a restore or failover can make them pending again.
func (buf *DeadLetterBuffer) ForgetSettled() {
	if buf == nil {
		return
	}
	buf.mu.Lock()
	defer buf.mu.Unlock()
	clear(buf.mu.needless)
}

// isDone reports whether the row's dead letter has been published or discarded. Such a row must be
// skipped if the stream delivers it again.
func (buf *DeadLetterBuffer) isDone(row checkpoint.Row) bool {
	if buf == nil || len(buf.done) == 0 {
		return false
	}
	_, done := buf.done[row]
	return done
}

// Stale reports whether the blocked keys must be reloaded from the dead-letter table.
func (buf *DeadLetterBuffer) Stale() bool { return buf != nil && buf.stale.Load() }

// Contains reports whether the row has a dead letter that is not written yet.
func (buf *DeadLetterBuffer) Contains(row checkpoint.Row) bool {
	if buf == nil || buf.waiting.Load() == 0 {
		return false
	}

	buf.mu.Lock()
	defer buf.mu.Unlock()

	_, buffered := buf.mu.deadLetters[row]
	return buffered
}

// Get returns the row's unwritten dead letter, or the zero value.
func (buf *DeadLetterBuffer) Get(row checkpoint.Row) DeadLetter {
	buf.mu.Lock()
	defer buf.mu.Unlock()
	return buf.mu.deadLetters[row]
}

// MarkRejected records that the row was rejected, so that the next session dead-letters it without
// producing it. A nil error clears the mark.
func (buf *DeadLetterBuffer) MarkRejected(row checkpoint.Row, err error) {
	buf.mu.Lock()
	defer buf.mu.Unlock()

	buf.mu.rejected[row] = err
	if err == nil {
		delete(buf.mu.rejected, row)
	}
	buf.rejectedCount.Store(int64(len(buf.mu.rejected)))
}

// Rejection returns the error that MarkRejected recorded for the row, or nil.
func (buf *DeadLetterBuffer) Rejection(row checkpoint.Row) error {
	if buf == nil || buf.rejectedCount.Load() == 0 {
		return nil
	}
	buf.mu.Lock()
	defer buf.mu.Unlock()
	return buf.mu.rejected[row]
}

// Counts returns the number of blocked keys and of unwritten dead letters.
func (buf *DeadLetterBuffer) Counts() (keys, waiting int) {
	if buf == nil {
		return 0, 0
	}
	return int(buf.blockedCount.Load()), int(buf.waiting.Load())
}

// finish reports the fate of a dead letter, and dequeues it.
func (buf *DeadLetterBuffer) finish(row checkpoint.Row, deadLetter DeadLetter, result Outcome) {
	if buf.OnResult != nil {
		var key []byte
		if deadLetter.key != nil {
			key = []byte(*deadLetter.key)
		}
		buf.OnResult(row, key, deadLetter, result)
	}

	buf.dequeue(row, deadLetter.Position)
}

// dequeue removes a dead letter that has been written or is no longer needed. It keeps one from
// another position, which has replaced that meanwhile.
func (buf *DeadLetterBuffer) dequeue(row checkpoint.Row, at outbox.Position) {
	buf.mu.Lock()
	defer buf.mu.Unlock()

	deadLetter, buffered := buf.mu.deadLetters[row]
	if buffered && deadLetter.Position != at {
		return
	}

	buf.bytes.Add(-deadLetter.size())
	if deadLetter.reload {
		buf.stale.Store(true)
	}

	delete(buf.mu.deadLetters, row)
	delete(buf.mu.rejected, row)
	buf.rejectedCount.Store(int64(len(buf.mu.rejected)))

	for len(buf.mu.queue) > 0 {
		if _, buffered := buf.mu.deadLetters[buf.mu.queue[0]]; buffered {
			break
		}
		buf.mu.queue = buf.mu.queue[1:]
	}

	buf.waiting.Store(int64(len(buf.mu.queue)))
}

// lookup returns the queued dead letters of rows, keyed by index in rows. due lists, in queue
// order, the indexes that can be written now without overtaking an older dead letter.
func (buf *DeadLetterBuffer) lookup(rows []checkpoint.Pending) (queued map[int]DeadLetter, due []int) {
	if buf == nil {
		return nil, nil
	}

	buf.mu.Lock()
	defer buf.mu.Unlock()

	indexes := make(map[checkpoint.Row]int)
	queued = make(map[int]DeadLetter)
	for i := range rows {
		if deadLetter, ok := buf.mu.deadLetters[rows[i].Row]; ok {
			queued[i] = deadLetter
			indexes[rows[i].Row] = i
		}
	}

	for _, row := range buf.mu.queue {
		if _, buffered := buf.mu.deadLetters[row]; !buffered {
			continue
		}
		i, ok := indexes[row]
		if !ok {
			break
		}
		due = append(due, i)
	}

	return queued, due
}
