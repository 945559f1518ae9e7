package delivery

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strconv"
	"time"

	"github.com/jackc/pgx/v5"

	"walrelay/checkpoint"
	"walrelay/internal/timing"
	"walrelay/postgres"
	"walrelay/postgres/deadletter"
	"walrelay/postgres/leader"
	"walrelay/postgres/state"
	"walrelay/postgres/table"
)

// Guarantee is what differs between the values of RELAY_DELIVERY. The relay selects one at startup.
type Guarantee interface {
	// Transactional reports whether Kafka commits a checkpoint record together with the events.
	Transactional() bool

	// Resume returns the last checkpoint record, or nil if the guarantee uses none. The caller holds
	// the advisory lock and has produced nothing in this session.
	Resume(context.Context, *pgx.Conn, *table.Outbox, table.Info) (*checkpoint.Record, error)

	// Record returns r, or nil if the guarantee uses no checkpoint record.
	Record(r *checkpoint.Record) *checkpoint.Record

	// AwaitsInherited reports whether a new session waits for a row that an earlier one published,
	// and whose transaction is not visible. sameServer is false after a PostgreSQL restart.
	AwaitsInherited(sameServer bool) bool

	// ForgetLocked is called if a new session cannot track n published rows that are locked. It
	// returns an error if the session must not start without them.
	ForgetLocked(n int) error

	// CheckPollingWithoutState returns an error with the remedy if polling needs walrelay_state.
	CheckPollingWithoutState(remedy string) error

	// SettlesInOrder reports whether the rows of a record key must be settled in order.
	SettlesInOrder() bool

	// ProgressPolicy returns how often the stream's progress is stored, and whether each write
	// waits for the server's disk.
	ProgressPolicy() (interval time.Duration, commit state.Commit)

	// AbandonsInvisible reports whether to stop waiting for a published row whose transaction is
	// still not visible to queries after this long. The row then counts as deleted.
	AbandonsInvisible(waited time.Duration) bool

	// IsolationBatch is how many rows are first resent together to find the record for which Kafka
	// rejected a batch. If such a group fails too, its rows are resent singly.
	IsolationBatch() int
}

// AtLeastOnce keeps all progress in PostgreSQL. A crash redelivers what it has not stored.
type AtLeastOnce struct{}

func (AtLeastOnce) Transactional() bool { return false }

func (AtLeastOnce) Resume(context.Context, *pgx.Conn, *table.Outbox, table.Info) (*checkpoint.Record, error) {
	return nil, nil
}

func (AtLeastOnce) Record(*checkpoint.Record) *checkpoint.Record { return nil }

// AwaitsInherited is false after a restart, which may have lost the row's commit.
func (AtLeastOnce) AwaitsInherited(sameServer bool) bool { return sameServer }

// ForgetLocked returns nil: the rows are settled when the stream replays them.
func (AtLeastOnce) ForgetLocked(int) error { return nil }

func (AtLeastOnce) CheckPollingWithoutState(string) error { return nil }

// SettlesInOrder is true. If the rows of a key are settled in order, a crash never
// redelivers an older event without the newer ones.
func (AtLeastOnce) SettlesInOrder() bool { return true }

func (AtLeastOnce) ProgressPolicy() (time.Duration, state.Commit) {
	return time.Second, state.CommitAsync
}

// AbandonsInvisible is true after a minute. By then the commit waits for an unavailable standby, or
// the server has lost it and may have reused the row id.
func (AtLeastOnce) AbandonsInvisible(waited time.Duration) bool { return waited >= time.Minute }

func (AtLeastOnce) IsolationBatch() int { return 1 }

// ExactlyOnce lists published, unsettled rows in a checkpoint record on Kafka.
type ExactlyOnce struct{ Kafka Resumer }

// Resumer fences the previous leader's producer and returns its last committed checkpoint record.
// It is called under the advisory lock, before the session produces anything. shard identifies the
// table across instances and modes.
type Resumer interface {
	Resume(ctx context.Context, shard string) (checkpoint.Record, error)
}

func (ExactlyOnce) Transactional() bool { return true }

func (ExactlyOnce) Record(r *checkpoint.Record) *checkpoint.Record { return r }

// AwaitsInherited is false: a checkpoint record outlives the server and may list a lost commit.
func (ExactlyOnce) AwaitsInherited(bool) bool { return false }

func (ExactlyOnce) ForgetLocked(n int) error {
	return fmt.Errorf("%d published rows cannot be marked or deleted: another transaction has locked them (see pg_stat_activity)", n)
}

// CheckPollingWithoutState fails, because a later stream could not tell which rows were polled.
func (ExactlyOnce) CheckPollingWithoutState(remedy string) error {
	return &postgres.FatalError{Reason: "RELAY_DELIVERY=exactly-once cannot poll without walrelay_state", Remedy: remedy}
}

// SettlesInOrder is false, because no row is redelivered.
func (ExactlyOnce) SettlesInOrder() bool { return false }

// ProgressPolicy returns a short interval to keep checkpoint records small: each lists all rows
// published after the position stored in PostgreSQL.
func (ExactlyOnce) ProgressPolicy() (time.Duration, state.Commit) {
	return 100 * time.Millisecond, state.CommitLocal
}

func (ExactlyOnce) AbandonsInvisible(time.Duration) bool { return false }

// IsolationBatch is large, because one invalid record aborts a Kafka transaction of thousands.
// Resending all of them singly would take one transaction each.
func (ExactlyOnce) IsolationBatch() int { return 128 }

// CheckpointName returns the end of the key of an outbox's checkpoint record. It identifies the
// cluster, the database and the table, and ends in the shard, or in 0 without shards.
func CheckpointName(systemID string, info table.Info, o *table.Outbox) string {
	return fmt.Sprintf("%s-%s-%d-%s", systemID, info.Database, info.TableOID, cmp.Or(o.Shard.Suffix(""), "0"))
}

// Resume fences the previous producer and reads its checkpoint record.
func (e ExactlyOnce) Resume(ctx context.Context, conn *pgx.Conn, o *table.Outbox, info table.Info) (*checkpoint.Record, error) {
	limited, done := postgres.WithTimeout(ctx)
	defer done()

	var system, next string
	const sql = "/* walrelay:system */ SELECT system_identifier::text, pg_current_xact_id()::text FROM pg_control_system()"
	if err := conn.QueryRow(limited, sql).Scan(&system, &next); err != nil {
		return nil, fmt.Errorf("read the system identifier: %w", err)
	}

	own, err := strconv.ParseUint(next, 10, 64)
	if err != nil {
		return nil, fmt.Errorf("read a transaction id: %w", err)
	}

	// conn may hold the advisory lock, which it loses if it is idle. A cancelled ping would close it.
	connected, stop := timing.Every(ctx, leader.PingInterval, func(context.Context) error { return postgres.Ping(ctx, conn.PgConn()) })
	s, err := e.Kafka.Resume(connected, CheckpointName(system, info, o))
	if lost := stop(); lost != nil {
		return nil, fmt.Errorf("ping PostgreSQL: %w", lost)
	}
	if err != nil {
		return nil, fmt.Errorf("exactly-once: %w", err)
	}

	for _, rows := range []*[]checkpoint.Pending{&s.Unsettled, &s.Ahead} {
		*rows, err = o.Reidentify(ctx, conn, info, *rows)
		if err != nil {
			return nil, err
		}
	}

	// A checkpoint record of release 0.8.0 or earlier can list streamed rows that were never published, and only have a
	// waiting dead letter. Such a dead letter must stay open. Streamed rows have an XID, and those of a poll or a retry have none.
	fromTables := slices.DeleteFunc(slices.Clone(s.Unsettled), func(row checkpoint.Pending) bool { return row.XID != 0 })
	if err := deadletter.For(o).MarkPublished(ctx, conn, info, fromTables); err != nil {
		return nil, err
	}

	// own is a newly assigned transaction id. A published row with that id or a later one was lost
	// in a failover or restore and will never become visible, or is so old that the ids have wrapped around.
	// With own, which has ended, it counts as deleted if it is missing, and still as a streamed row.
	for _, rows := range [][]checkpoint.Pending{s.Unsettled, s.Ahead} {
		for i := range rows {
			if rows[i].XID != 0 && int32(rows[i].XID-uint32(own)) >= 0 {
				rows[i].XID = uint32(own)
			}
		}
	}

	return &s, nil
}
