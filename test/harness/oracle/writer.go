package oracle

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"walrelay/outbox"
	"walrelay/test/harness"
)

// Journal observes a Writer's transactions. It is called on the Writer's goroutine.
type Journal interface {
	// Committing is called before COMMIT is sent and must record the rows before returning. An
	// error rolls the transaction back.
	Committing(events []Event, rows []Committed) error
	// Ended is called once the outcome is known, unless the transaction failed before Committing.
	Ended(rows []Committed, outcome Outcome) error
}

// Outcome is how a transaction ended.
type Outcome struct {
	Committed  bool
	Unanswered bool // the response to COMMIT was lost, and the outcome was looked up
}

// ErrUnknown means that a commit's outcome could not be determined, so the test is inconclusive.
var ErrUnknown = errors.New("whether the transaction has committed is not known")

// resolveLimit is the timeout for looking up a commit's outcome. It allows for a server restart.
const resolveLimit = 2 * time.Minute

// Event is one row to be written. The zero value of a field other than the first three is NULL.
type Event struct {
	AggregateType, AggregateID, EventType string
	Payload                               string // JSON
	Headers                               string // JSON object
	Topic, PartitionKey                   string
}

func (e Event) key() string {
	if e.PartitionKey != "" {
		return e.PartitionKey
	}
	return e.AggregateID
}

// Writer inserts outbox rows over one connection and tracks which were committed. Each transaction
// also inserts a sentinel row, which reveals the outcome if the response to COMMIT is lost. Commit
// order is known only within one Writer, so writers should use disjoint keys.
type Writer struct {
	url       string // for writes
	directURL string // for outcome lookups; bypasses any proxy
	table     string // quoted SQL name
	conn      *pgx.Conn
	busy      sync.Mutex // held during a transaction, so that cleanup waits for it

	journal Journal // nil: none
	prefix  string  // of logical messages; empty if all events are rows
	written int     // events, counted only if there is a prefix

	mu struct {
		sync.Mutex
		committed []Committed
	}
}

// sentinelTable has one row per transaction.
const sentinelTable = "oracle_transactions"

// NewWriter returns a Writer for a table with the default columns. It closes when the test ends.
func NewWriter(t testing.TB, db *harness.Database, table outbox.Table) *Writer {
	t.Helper()
	db.Exec(t, "SELECT pg_advisory_lock(1); CREATE TABLE IF NOT EXISTS "+sentinelTable+" (id uuid PRIMARY KEY)")
	w := &Writer{url: db.URL(), directURL: db.URL(), table: table.SQL()}
	t.Cleanup(func() {
		w.busy.Lock()
		defer w.busy.Unlock()
		w.disconnect()
	})
	return w
}

// SetJournal reports all subsequent transactions to j.
func (w *Writer) SetJournal(j Journal) { w.journal = j }

// MixMessages writes every second event as a logical message with the prefix. Its RowID is 0.
func (w *Writer) MixMessages(prefix string) { w.prefix = prefix }

// SetURL sets another URL for writes, such as that of a proxy.
func (w *Writer) SetURL(url string) { w.url = url }

// Committed returns the rows committed so far, in order.
func (w *Writer) Committed() []Committed {
	w.mu.Lock()
	defer w.mu.Unlock()
	return append([]Committed(nil), w.mu.committed...)
}

// Commit writes the events in one transaction. An error other than ErrUnknown means that they were
// not committed. The next call reconnects.
func (w *Writer) Commit(ctx context.Context, events ...Event) error {
	return w.transact(ctx, events, func(ctx context.Context, tx pgx.Tx) ([]Committed, error) { return w.insert(ctx, tx, events) })
}

// CommitWhen writes the events in one transaction, which stays open until ready is closed.
func (w *Writer) CommitWhen(ctx context.Context, ready <-chan struct{}, events ...Event) error {
	return w.transact(ctx, events, func(ctx context.Context, tx pgx.Tx) ([]Committed, error) {
		rows, err := w.insert(ctx, tx, events)
		select {
		case <-ready:
		case <-ctx.Done():
			err = errors.Join(err, ctx.Err())
		}
		return rows, err
	})
}

// Savepoint inserts kept, inserts rolledBack in a subtransaction that it rolls back, and commits.
func (w *Writer) Savepoint(ctx context.Context, kept, rolledBack []Event) error {
	return w.transact(ctx, kept, func(ctx context.Context, tx pgx.Tx) ([]Committed, error) {
		rows, err := w.insert(ctx, tx, kept)
		if err != nil {
			return nil, err
		}

		inner, err := tx.Begin(ctx)
		if err != nil {
			return nil, fmt.Errorf("savepoint: %w", err)
		}
		if _, err := w.insert(ctx, inner, rolledBack); err != nil {
			return nil, err
		}
		return rows, inner.Rollback(ctx)
	})
}

// transact runs write in a transaction and records the returned rows if it commits.
func (w *Writer) transact(ctx context.Context, events []Event, write func(context.Context, pgx.Tx) ([]Committed, error)) error {
	w.busy.Lock()
	defer w.busy.Unlock()
	tx, err := w.begin(ctx)
	if err != nil {
		return err
	}

	id := NewID()
	rows, err := write(ctx, tx)
	if err == nil {
		_, err = tx.Exec(ctx, "INSERT INTO "+sentinelTable+" VALUES ($1)", id)
	}
	if err == nil && w.journal != nil {
		err = w.journal.Committing(events, rows)
	}
	if err != nil {
		w.disconnect() // without a COMMIT the server rolls back
		return fmt.Errorf("write: %w", err)
	}
	return w.commit(ctx, tx, id, rows)
}

// begin starts a transaction, reconnecting once if the cached connection has died.
func (w *Writer) begin(ctx context.Context) (pgx.Tx, error) {
	for {
		kept := w.conn != nil
		if !kept {
			conn, err := pgx.Connect(ctx, w.url)
			if err != nil {
				return nil, fmt.Errorf("connect: %w", err)
			}
			w.conn = conn
		}

		tx, err := w.conn.Begin(ctx)
		if err == nil {
			return tx, nil
		}
		w.disconnect()
		if !kept {
			return nil, fmt.Errorf("begin: %w", err)
		}
	}
}

func (w *Writer) commit(ctx context.Context, tx pgx.Tx, id outbox.EventID, rows []Committed) error {
	outcome := Outcome{Committed: true}
	err := tx.Commit(ctx)
	if err != nil {
		w.disconnect()
		didCommit, unknown := w.didCommit(id)
		if unknown != nil {
			return fmt.Errorf("commit: %w: %w: %w", err, ErrUnknown, unknown)
		}
		refusal, answered := errors.AsType[*pgconn.PgError](err)
		outcome = Outcome{Committed: didCommit, Unanswered: !answered || refusal.SeverityUnlocalized != "ERROR"}
	}
	if w.journal != nil {
		if err := w.journal.Ended(rows, outcome); err != nil {
			return fmt.Errorf("note the outcome: %w", err)
		}
	}
	if !outcome.Committed {
		return fmt.Errorf("commit: %w", err)
	}

	w.mu.Lock()
	defer w.mu.Unlock()
	w.mu.committed = append(w.mu.committed, rows...)
	return nil
}

// didCommit reports whether a transaction committed. It inserts the same sentinel row, which waits
// for the transaction to finish and conflicts only if it committed.
func (w *Writer) didCommit(id outbox.EventID) (bool, error) {
	ctx, cancel := context.WithTimeout(context.Background(), resolveLimit)
	defer cancel()
	for {
		inserted, err := w.claim(ctx, id)
		if err == nil {
			return !inserted, nil
		}
		select {
		case <-ctx.Done():
			return false, err
		case <-time.After(50 * time.Millisecond):
		}
	}
}

func (w *Writer) claim(ctx context.Context, id outbox.EventID) (inserted bool, err error) {
	conn, err := pgx.Connect(ctx, w.directURL)
	if err != nil {
		return false, fmt.Errorf("connect: %w", err)
	}
	defer conn.Close(context.WithoutCancel(ctx))

	tag, err := conn.Exec(ctx, "INSERT INTO "+sentinelTable+" VALUES ($1) ON CONFLICT DO NOTHING", id)
	if err != nil {
		return false, fmt.Errorf("ask for the transaction: %w", err)
	}
	return tag.RowsAffected() == 1, nil
}

const emitSQL = `SELECT pg_logical_emit_message(true, $9, json_build_object('event_id', $1::uuid, 'aggregate_type', $2::text,
  'aggregate_id', $3::text, 'event_type', $4::text, 'payload', nullif($5::text, '')::jsonb, 'headers', nullif($6::text, '')::jsonb,
  'topic', nullif($7::text, ''), 'partition_key', nullif($8::text, ''))::text)`

func (w *Writer) insert(ctx context.Context, tx pgx.Tx, events []Event) ([]Committed, error) {
	sql := "INSERT INTO " + w.table + " (event_id, aggregate_type, aggregate_id, event_type, payload, headers, topic, partition_key) " +
		"VALUES ($1, $2, $3, $4, nullif($5::text, '')::jsonb, nullif($6::text, '')::jsonb, nullif($7::text, ''), nullif($8::text, '')) RETURNING id"
	rows := make([]Committed, len(events))
	batch := &pgx.Batch{}
	for i, e := range events {
		rows[i] = Committed{EventID: NewID(), Key: e.key()}
		if w.prefix != "" {
			w.written++
		}
		if w.written%2 == 1 {
			batch.Queue(emitSQL, rows[i].EventID, e.AggregateType, e.AggregateID, e.EventType, e.Payload, e.Headers, e.Topic, e.PartitionKey, w.prefix)
			continue
		}
		batch.Queue(sql, rows[i].EventID, e.AggregateType, e.AggregateID, e.EventType, e.Payload, e.Headers, e.Topic, e.PartitionKey).
			QueryRow(func(row pgx.Row) error { return row.Scan(&rows[i].RowID) })
	}

	if err := tx.SendBatch(ctx, batch).Close(); err != nil {
		return nil, fmt.Errorf("insert: %w", err)
	}
	return rows, nil
}

// disconnect closes the connection with a short timeout, since the server may be suspended.
func (w *Writer) disconnect() {
	if w.conn == nil {
		return
	}
	ctx, cancel := context.WithTimeout(context.Background(), time.Second)
	defer cancel()
	w.conn.Close(ctx)
	w.conn = nil
}

// NewID is a random event id.
func NewID() (id outbox.EventID) {
	rand.Read(id[:]) // never fails
	id[6], id[8] = id[6]&0x0f|0x40, id[8]&0x3f|0x80
	return id
}
