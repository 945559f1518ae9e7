package simulation

import (
	"cmp"
	"encoding/binary"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"time"

	"walrelay/outbox"
	"walrelay/test/pgfake"
)

// Write is an application transaction. Its rows are derived from these parameters, which makes it
// easy to print and shrink.
type Write struct {
	Seed   uint64 // determines the rows' content and event ids
	Rows   int
	Size   int // bytes of a payload, roughly
	Keys   int // how many different keys
	Others int // percentage of rows in another published table
	Ready  int // percentage of rows inserted with published_at set
	How    How
	Poison Poison        // what is wrong with one of the rows
	Run    int           // with Refused: up to so many further rows are refused, each after a valid one
	Delete bool          // rows are deleted again by the same transaction
	Only   int           // if not 0, all rows use the key with this number and one topic
	Late   time.Duration // how long Slow stays open or Hidden invisible; 0: holdFor

	Bulk       int  // bytes that it writes to an unpublished table after the first half of its rows
	Released   bool // that half is written in a savepoint, which is released
	RolledBack int  // further rows, written after that half in a savepoint that is rolled back
}

// How a transaction ends, and when.
type How uint8

const (
	Plain   How = iota // flushed and visible
	Hidden             // streamed before it is visible
	Async              // synchronous_commit=off: lost by a crash within asyncFlush
	Slow               // stays open for a while, so that later ones commit first
	Aborted            // rolled back
	Empty              // writes to tables that are not published: Begin and Commit on PostgreSQL 14
	Foreign            // in another database
)

func (h How) String() string {
	return [...]string{"", "visible late", "asynchronous", "long", "rolled back", "of other tables", "of another database"}[h]
}

// Poison is why a row can never be published.
type Poison uint8

const (
	NoPoison   Poison = iota
	Unroutable        // invalid topic name
	TooLarge          // larger than a message may be
	Huge              // too large for the relay to buffer
	Unreadable        // a required column is NULL
	Refused           // the broker rejects this record, and this one alone
)

func (p Poison) String() string {
	return [...]string{"", "unroutable", "too large", "huge", "unreadable", "refused by the broker"}[p]
}

func (a Write) String() string {
	s := fmt.Sprintf("transaction %d: %d rows", a.Seed, a.Rows)
	if a.How != Plain {
		s += ", " + a.How.String()
		if a.Late > 0 {
			s += fmt.Sprintf(" by %v", a.Late)
		}
	}
	if a.Size > 200 {
		s += fmt.Sprintf(", payloads of %d bytes", a.Size)
	}
	if a.Poison != NoPoison {
		s += ", one of them poison: " + a.Poison.String()
	}
	if a.Run > 0 {
		s += fmt.Sprintf(", like up to %d more", a.Run)
	}
	if a.Delete {
		s += ", deleted again"
	}
	if a.Bulk > 0 || a.Released || a.RolledBack > 0 {
		s += fmt.Sprintf(", %d bytes of other tables, released savepoint %v, %d rows rolled back", a.Bulk, a.Released, a.RolledBack)
	}
	if a.Only > 0 {
		s += fmt.Sprintf(", all of key only%d", a.Only)
	}
	return s
}

// holdFor is how long a transaction stays open or invisible by default: long enough to expose a
// premature confirmation.
const holdFor = 3 * time.Second

// asyncFlush is how long an asynchronous commit stays unflushed (wal_writer_delay).
const asyncFlush = 200 * time.Millisecond

// writerHeader is a custom header that some rows carry. Its value is the row's aggregate id.
const writerHeader = "origin"

func (a Write) do(w *world) {
	switch a.How {
	case Foreign:
		tx := w.pg.BeginForeign()
		tx.Write(1 + a.Rows*50)
		tx.Commit()
		return
	case Empty:
		tx := w.pg.Begin()
		tx.Write(1 + a.Rows*50)
		tx.Commit()
		return
	}

	rows, poison := a.rows(w.plan.Setup)
	if a.Poison == Refused {
		w.refuse(rows[slices.IndexFunc(rows, func(r pgfake.Row) bool { return r.EventID == poison })])
	}

	w.registerRows(rows, poison, a.Poison)
	w.refuseRun(rows, a.Run)
	tx := w.pg.Begin()
	half := (len(rows) + 1) / 2 // round up, so that a one-row Slow transaction inserts before it waits
	late := cmp.Or(a.Late, holdFor)
	a.begin(tx, rows[:half], w.plan.Setup)
	if w.plan.Setup.Messages {
		tx.Raw(pgfake.LogicalMessage(pgfake.MessagePrefix+"-other", 0, []byte("{}")))
	}
	if a.How == Slow {
		w.later(late, func() {
			tx.Insert(rows[half:]...)
			w.committed(tx.Commit())
		})
		return
	}

	tx.Insert(rows[half:]...)
	switch a.How {
	case Aborted:
		tx.Abort()
	case Hidden:
		w.committed(tx.CommitHidden())
		w.later(late, tx.Show)
	case Async:
		w.committed(tx.CommitAsync())
		w.later(asyncFlush, w.pg.Flush)
	default:
		w.committed(tx.Commit())
	}
}

// begin writes the first rows, and then the savepoint that is rolled back.
func (a Write) begin(tx *pgfake.Tx, rows []pgfake.Row, s Setup) {
	if a.Released {
		tx.Savepoint()
	}

	tx.Insert(rows...)
	tx.Release()
	if a.RolledBack > 0 {
		undone, _ := Write{Seed: ^a.Seed, Rows: a.RolledBack, Keys: a.Keys}.rows(s)
		tx.Savepoint()
		tx.Insert(undone...)
		defer tx.RollbackToSavepoint()
	}
	if a.Bulk > 0 {
		tx.Write(a.Bulk)
	}
}

var (
	aggregates = [...]string{"order", "user"}
	events     = [...]string{"created", "changed", "closed"}
	owned      = [...]string{"own.a", "own.b"}
)

// eventID returns the event id of the transaction's row i.
func (a Write) eventID(i int) outbox.EventID {
	var id outbox.EventID
	binary.BigEndian.PutUint64(id[:8], a.Seed)
	binary.BigEndian.PutUint64(id[8:], uint64(i)+1)
	return id
}

// rows generates the rows and returns the poison event's id, or zero.
func (a Write) rows(s Setup) ([]pgfake.Row, outbox.EventID) {
	rng := rand.New(rand.NewPCG(a.Seed, 1))
	pad := strings.Repeat("x", a.Size)
	rows := make([]pgfake.Row, a.Rows)
	for i := range rows {
		r := &rows[i]
		r.EventID = a.eventID(i)
		r.AggregateType = aggregates[rng.IntN(len(aggregates))]
		r.EventType = events[rng.IntN(len(events))]
		r.AggregateID = fmt.Sprintf("k%d", rng.IntN(a.Keys))
		r.Payload = fmt.Appendf(nil, `{"n": %d.%d, "pad": "%s"}`, a.Seed, i, pad[:rng.IntN(len(pad)+1)])
		r.Deleted = a.Delete
		if rng.IntN(8) == 0 {
			key := "p" + r.AggregateID
			r.PartitionKey = &key
		}
		if rng.IntN(4) == 0 {
			topic := owned[rng.IntN(len(owned))]
			r.Topic = &topic
		}
		if a.Only > 0 {
			r.AggregateType = aggregates[0]
			r.EventType = events[0]
			r.AggregateID = fmt.Sprintf("only%d", a.Only)
			r.PartitionKey = nil
			r.Topic = nil
		}
		if i%8 == 1 {
			r.Headers = fmt.Appendf(nil, `{%q: %q}`, writerHeader, r.AggregateID)
		}

		switch at := rng.IntN(100); {
		case at < a.Others:
			r.Relation = "audit"
		case at < a.Others+a.Ready:
			r.PublishedAt = time.Now()
		}
	}

	var poison outbox.EventID
	if a.Poison != NoPoison && a.Rows > 0 {
		r := &rows[rng.IntN(len(rows))]
		r.Relation = ""
		r.PublishedAt = time.Time{}
		poison = r.EventID
		a.Poison.apply(r, s.MaxMessage)
	}
	if s.Extended {
		a.extend(rows, rng, s.Partitions)
	}

	for i := range rows {
		r := &rows[i]
		r.Message = s.Messages && r.Relation == "" && r.PublishedAt.IsZero() && rng.IntN(2) == 0
	}
	return rows, poison
}

// extend adds the columns and JSON fields of Setup.Extended.
func (a Write) extend(rows []pgfake.Row, rng *rand.Rand, partitions int) {
	for i := range rows {
		r := &rows[i]
		f := drawFields(rng, a.Keys, partitions)
		if a.Only > 0 {
			f = fields{tenant: tenants[0], kind: aggregates[1], event: events[1], order: "o" + r.AggregateID}
		}
		if r.Topic != nil && *r.Topic == invalidTopic {
			f.to = invalidTopic
		}
		if value, replaced := r.Text["event_type"]; replaced && value == nil { // see Unreadable
			f.to = ""
		}
		f.apply(r)
	}
}

const invalidTopic = "no topic!"

func (p Poison) apply(r *pgfake.Row, maxMessage int) {
	switch p {
	case Unroutable:
		r.Topic = new(invalidTopic)
	case TooLarge:
		r.Payload = fmt.Appendf(nil, `{"pad": "%s"}`, strings.Repeat("x", maxMessage))
	case Huge:
		r.Payload = fmt.Appendf(nil, `{"pad": "%s"}`, strings.Repeat("x", 5*maxMessage))
	case Unreadable:
		r.Topic = nil
		r.Text = map[string][]byte{"event_type": nil} // a row with a topic needs no event type
	}
}

// poisonRow is a row that the plan has made unpublishable. The zero value stands for any other row.
type poisonRow struct {
	kind Poison
	row  *pgfake.Row
}

// invalidWith reports whether the row is unpublishable under some settings. They may not read the faulty column.
func (p poisonRow) invalidWith(r *routing) bool {
	switch p.kind {
	case NoPoison:
		return false
	case Unroutable:
		return r.topic(p.row) == invalidTopic
	case Unreadable:
		_, typed := r.value(p.row, r.eventType)
		return !typed
	}
	return true
}

// Erase deletes recent rows as the application, whether or not they are published.
type Erase struct{ Rows int }

func (a Erase) String() string {
	return fmt.Sprintf("the application deletes %d rows of the table", a.Rows)
}

func (a Erase) do(w *world) {
	for _, id := range w.someRows(a.Rows) {
		w.pg.DeleteRow(id)
	}
}

// Housekeeping writes background WAL and a running-transactions record, and may checkpoint.
type Housekeeping struct{ Noise int }

func (a Housekeeping) String() string {
	return fmt.Sprintf("the server writes %d bytes of WAL and its running transactions", a.Noise)
}

func (a Housekeeping) do(w *world) {
	if a.Noise > 0 {
		w.pg.Noise(a.Noise)
	}
	w.pg.RunningXacts()
	if a.Noise%3 == 0 {
		w.pg.Checkpoint()
	}
}
