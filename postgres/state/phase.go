package state

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/jackc/pglogrepl"
	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"walrelay/checkpoint"
	"walrelay/postgres"
	"walrelay/postgres/table"
)

// Phase is the stage of the switch from polling to streaming.
type Phase string

const (
	Unknown   Phase = ""          // the table has never had a leader
	Polling   Phase = "polling"   // the slot, if there is one, may hold rows that were published from the table
	Copying   Phase = "copying"   // the slot is ready, and the last pending rows are published from the table
	Streaming Phase = "streaming" // rows come from the slot, except transactions visible in State.Snapshot
)

// State is the row of walrelay_state with shard 0. Only the holder of the advisory lock writes it,
// so it cannot change while the lock is held.
type State struct {
	Phase    Phase
	Snapshot string        // a pg_snapshot, or ""; rows visible in it were published from the table
	Until    pglogrepl.LSN // every transaction visible in Snapshot committed before this LSN

	// Changes to the table since the state was written. The next write clears them.
	Moved    bool // the table is in another cluster (restore, pg_upgrade) or is Replaced
	Replaced bool // its OID or name differs, so the stream may lack pending rows

	Moves Moves
}

// Replacing returns the state that results from writing s over previous. It keeps the fields of
// previous that PhaseStore.Write does not store.
func (s State) Replacing(previous State) State {
	s.Moves = previous.Moves
	return s
}

// Covered returns the transactions in the slot that were already published from the table.
func (s State) Covered() (checkpoint.Covered, error) {
	if s.Phase != Streaming || s.Snapshot == "" {
		return checkpoint.Covered{}, nil
	}

	snapshot, err := checkpoint.ParseSnapshot(s.Snapshot)
	if err != nil {
		return checkpoint.Covered{}, fmt.Errorf("%s contains an invalid snapshot: %w", table.StateTableName, err)
	}
	return checkpoint.Covered{Snapshot: snapshot, Until: s.Until}, nil
}

// Moves counts how often the database has moved to another cluster, whose timelines and LSNs are
// unrelated to the earlier ones. Events and dead letters carry it in the upper 16 bits of their
// position's timeline, so that positions keep increasing after a move.
type Moves int32

// Timeline returns the timeline of a position, given that of the server.
func (m Moves) Timeline(server int32) int32 { return int32(m)<<16 | server }

// MovesIn returns the count in the timeline of a position.
func MovesIn(timeline int32) Moves { return Moves(timeline >> 16) }

// MovesInSQL is MovesIn for an SQL expression of type int.
func MovesInSQL(timeline string) string { return timeline + " >> 16" }

// messagesFence begins a text that releases up to 0.15.0 store after the snapshot.
const messagesFence = "this table has logical messages"

// PhaseStore keeps the State in row 0. Each row below progressRow names a cluster from which the database has moved.
type PhaseStore struct{ store }

// PhaseOf returns the PhaseStore of an outbox.
func PhaseOf(o *table.Outbox) PhaseStore { return PhaseStore{store{o}} }

// Read returns the state. walrelay_state must be available. After a rename or a move of the table, it also writes.
func (st PhaseStore) Read(ctx context.Context, conn *pgx.Conn, info table.Info) (s State, err error) {
	return st.queue(ctx, postgres.NewBatch(conn), info)()
}

// ReadIfAvailable is like Read. If walrelay_state is unavailable, why gives the reason and the fix.
func (st PhaseStore) ReadIfAvailable(ctx context.Context, conn *pgx.Conn, info table.Info) (s State, why string, err error) {
	_, why, err = For(st.outbox).CheckAccess(ctx, conn)
	if err != nil {
		return s, why, err
	}
	if why != "" {
		return s, why, nil
	}
	s, err = st.Read(ctx, conn, info)
	return s, "", err
}

// HadLeader reports whether a relay has published the outbox. It is false if the state is unreadable.
func (st PhaseStore) HadLeader(ctx context.Context, conn *pgx.Conn, info table.Info) bool {
	s, _, err := st.ReadIfAvailable(ctx, conn, info)
	return err == nil && s.Phase != Unknown
}

// queue is Read in a batch.
func (st PhaseStore) queue(ctx context.Context, b *postgres.Batch, info table.Info) func() (State, error) {
	// Match by name for a restored or replaced table, and by OID for a renamed one.
	rows := b.Query(ctx, fmt.Sprintf(`/* walrelay:state */
SELECT s.outbox, s.phase, coalesce(s.snapshot, ''), coalesce(s.until_lsn, '0/0'), s.table_oid <> $2, s.system_id <> c.system_identifier,
       (SELECT count(*) FROM %[1]s b WHERE b.outbox = s.outbox AND b.shard < %[2]d)
FROM %[1]s s, pg_control_system() c
WHERE s.shard = 0 AND (s.outbox = $1 OR s.table_oid = $2 AND s.system_id = c.system_identifier AND %[3]s)%[4]s
ORDER BY s.phase = '', s.outbox <> $1 LIMIT 1`, st.SQLName(), progressRow, st.sameShardSQL(), st.outbox.GuardSQL("AND")), st.Name(), info.TableOID)

	return func() (s State, err error) {
		var name string
		var otherCluster bool
		err = rows.Scan(&name, &s.Phase, &s.Snapshot, &s.Until, &s.Replaced, &otherCluster, &s.Moves)
		switch {
		case errors.Is(err, pgx.ErrNoRows):
			return s, nil
		case err != nil:
			return s, fmt.Errorf("read %s: %w", st.SQLName(), err)
		case name != st.Name():
			// The outbox was renamed. Copy its state rows, including pauses, to the new name. Keep the
			// originals for a table that takes over the old name.
			_, err := st.change(ctx, b.Conn, "write", fmt.Sprintf(`/* walrelay:renamed */
INSERT INTO %[1]s (outbox, shard, table_oid, system_id, phase, snapshot, until_lsn, paused_at, paused_topics)
SELECT $1, shard, table_oid, system_id, phase, snapshot, until_lsn, paused_at, paused_topics FROM %[1]s WHERE outbox = $2%[2]s
ON CONFLICT DO NOTHING`, st.SQLName(), st.outbox.GuardSQL("AND")), st.Name(), name)
			if err != nil {
				return s, err
			}
			s.Replaced = true
		}

		s.Snapshot, _, _ = strings.Cut(s.Snapshot, messagesFence)
		s.Moved = s.Replaced || otherCluster
		if s.Moved {
			// The snapshot is obsolete: a restore changes transaction ids, and a slot migrated by
			// pg_upgrade is already past it.
			s.Snapshot = ""
			s.Until = 0
		}

		if otherCluster {
			s.Moves, err = st.recordPreviousServer(ctx, b.Conn)
			if err != nil {
				return s, err
			}
		}
		return s, nil
	}
}

// recordPreviousServer adds a row for the cluster that the table has left, unless it exists, and
// returns the number of such rows.
func (st PhaseStore) recordPreviousServer(ctx context.Context, conn *pgx.Conn) (n Moves, err error) {
	_, err = st.change(ctx, conn, "record the previous server in", fmt.Sprintf(`/* walrelay:left */
INSERT INTO %[1]s (outbox, shard, table_oid, system_id, phase)
SELECT s.outbox, least(l.shard, %[2]d) - 1, s.table_oid, s.system_id, s.phase
FROM %[1]s s, LATERAL (SELECT b.shard, b.system_id FROM %[1]s b WHERE b.outbox = s.outbox AND b.shard <= 0 AND b.shard <> %[2]d ORDER BY b.shard LIMIT 1) l
WHERE s.outbox = $1 AND s.shard = 0 AND (l.shard = 0 OR l.system_id <> s.system_id)%[3]s
ON CONFLICT DO NOTHING`, st.SQLName(), progressRow, st.outbox.GuardSQL("AND")), st.Name())
	if err != nil {
		return 0, err
	}

	err = postgres.Prepared(ctx, conn,
		fmt.Sprintf("/* walrelay:servers */ SELECT count(*) FROM %s WHERE outbox = $1 AND shard < %d", st.SQLName(), progressRow), st.Name()).Scan(&n)
	if err != nil {
		return 0, fmt.Errorf("record the previous server in %s: %w", st.SQLName(), err)
	}

	return n, nil
}

// Write stores the state durably. It uses the connection that holds the advisory lock, so a
// former leader cannot overwrite the state.
func (st PhaseStore) Write(ctx context.Context, lockHolder *pgconn.PgConn, info table.Info, s State) error {
	if _, err := postgres.WriteSimple(ctx, lockHolder, st.writeSQL(info, s)); err != nil {
		return fmt.Errorf("write %s: %w", st.SQLName(), err)
	}
	return nil
}

// writeSQL uses literals, because a replication connection supports only the simple query protocol.
func (st PhaseStore) writeSQL(info table.Info, s State) string {
	snapshot := "NULL"
	until := "NULL"
	if s.Snapshot != "" {
		snapshot = postgres.Literal(s.Snapshot)
		until = postgres.Literal(s.Until.String())
	}

	return "/* walrelay:note */\n" + fmt.Sprintf(`INSERT INTO %s AS s (outbox, shard, table_oid, system_id, phase, snapshot, until_lsn)
VALUES (%s, 0, %d, (SELECT system_identifier FROM pg_control_system()%s), %s, %s, %s)
ON CONFLICT (outbox, shard) DO UPDATE SET table_oid = excluded.table_oid, system_id = excluded.system_id, phase = excluded.phase,
  snapshot = excluded.snapshot, until_lsn = excluded.until_lsn, updated_at = now()`,
		st.SQLName(), postgres.Literal(st.Name()), info.TableOID, st.outbox.GuardSQL("WHERE"), postgres.Literal(string(s.Phase)), snapshot, until)
}
