package state

import (
	"cmp"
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
// previous that WriteState does not store.
func (s State) Replacing(previous State) State {
	s.Moves = previous.Moves
	return s
}

// SkipAdvice accompanies the advice to create walrelay_state if RELAY_EXISTING_ROWS is skip.
const SkipAdvice = "if the table was dropped, first set RELAY_EXISTING_ROWS=publish, because skip would apply again and discard the pending events"

// CheckAccess reports whether walrelay_state exists. If this role cannot use it, why gives the reason
// and the fix.
func (t Table) CheckAccess(ctx context.Context, conn *pgx.Conn) (exists bool, why string, err error) {
	return t.QueueCheckAccess(ctx, postgres.NewBatch(conn))()
}

// QueueCheckAccess is CheckAccess in a batch.
func (t Table) QueueCheckAccess(ctx context.Context, b *postgres.Batch) func() (bool, string, error) {
	rows := b.Query(ctx, `/* walrelay:state-table */
SELECT t.oid IS NOT NULL, coalesce(has_table_privilege(t.oid, 'SELECT') `+
		`AND has_table_privilege(t.oid, 'INSERT') AND has_table_privilege(t.oid, 'UPDATE'), false)
FROM (SELECT to_regclass($1)::oid AS oid) t`, t.SQLName())
	return func() (exists bool, why string, err error) {
		var allowed bool
		err = rows.Scan(&exists, &allowed)
		switch {
		case err != nil:
			return false, "", fmt.Errorf("look up %s: %w", t.SQLName(), err)
		case !exists:
			return false, fmt.Sprintf("table %s.%s does not exist: run %s", t.outbox.Table.Schema, table.StateTableName, t.outbox.Command("migrate up")), nil
		case !allowed:
			return true, fmt.Sprintf("role %q lacks privileges on the state table: ", t.outbox.Database.User) +
				postgres.ShowSQL("GRANT SELECT, INSERT, UPDATE ON %s TO %s", t.SQLName(), pgx.Identifier{t.outbox.Database.User}.Sanitize()), nil
		}
		return true, "", nil
	}
}

// ReadState returns the state. If walrelay_state is unavailable, why gives the reason and the fix.
func (t Table) ReadState(ctx context.Context, conn *pgx.Conn, info table.Info) (s State, why string, err error) {
	_, why, err = t.CheckAccess(ctx, conn)
	if err != nil {
		return s, why, err
	}
	if why != "" {
		return s, why, nil
	}
	s, err = t.Read(ctx, conn, info)
	return s, "", err
}

// Read is ReadState for a caller that knows walrelay_state to be available.
func (t Table) Read(ctx context.Context, conn *pgx.Conn, info table.Info) (s State, err error) {
	return t.queueRead(ctx, postgres.NewBatch(conn), info)()
}

// queueRead is Read in a batch.
func (t Table) queueRead(ctx context.Context, b *postgres.Batch, info table.Info) func() (State, error) {
	// Match by name for a restored or replaced table, and by OID for a renamed one.
	rows := b.Query(ctx, fmt.Sprintf(`/* walrelay:state */
SELECT s.outbox, s.phase, coalesce(s.snapshot, ''), coalesce(s.until_lsn, '0/0'), s.table_oid <> $2, s.system_id <> c.system_identifier,
       (SELECT count(*) FROM %[1]s b WHERE b.outbox = s.outbox AND b.shard < %[2]d)
FROM %[1]s s, pg_control_system() c
WHERE s.shard = 0 AND (s.outbox = $1 OR s.table_oid = $2 AND s.system_id = c.system_identifier AND %[3]s)%[4]s
ORDER BY s.phase = '', s.outbox <> $1 LIMIT 1`, t.SQLName(), progressRow, t.sameShardSQL(), t.outbox.GuardSQL("AND")), t.Name(), info.TableOID)

	return func() (s State, err error) {
		var name string
		var otherCluster bool
		err = rows.Scan(&name, &s.Phase, &s.Snapshot, &s.Until, &s.Replaced, &otherCluster, &s.Moves)
		switch {
		case errors.Is(err, pgx.ErrNoRows):
			return s, nil
		case err != nil:
			return s, fmt.Errorf("read %s: %w", t.SQLName(), err)
		case name != t.Name():
			// The outbox was renamed. Copy its state rows, including pauses, to the new name. Keep the
			// originals for a table that takes over the old name.
			_, err := postgres.Write(ctx, b.Conn, fmt.Sprintf(`/* walrelay:renamed */
INSERT INTO %[1]s (outbox, shard, table_oid, system_id, phase, snapshot, until_lsn, paused_at, paused_topics)
SELECT $1, shard, table_oid, system_id, phase, snapshot, until_lsn, paused_at, paused_topics FROM %[1]s WHERE outbox = $2%[2]s
ON CONFLICT DO NOTHING`, t.SQLName(), t.outbox.GuardSQL("AND")), t.Name(), name)
			if err != nil {
				return s, fmt.Errorf("write %s: %w", t.SQLName(), err)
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
			s.Moves, err = t.recordPreviousServer(ctx, b.Conn)
			if err != nil {
				return s, err
			}
		}
		return s, nil
	}
}

// recordPreviousServer adds a row for the cluster that the table has left, unless it exists, and
// returns the number of such rows.
func (t Table) recordPreviousServer(ctx context.Context, conn *pgx.Conn) (n Moves, err error) {
	_, err = postgres.Write(ctx, conn, fmt.Sprintf(`/* walrelay:left */
INSERT INTO %[1]s (outbox, shard, table_oid, system_id, phase)
SELECT s.outbox, least(l.shard, %[2]d) - 1, s.table_oid, s.system_id, s.phase
FROM %[1]s s, LATERAL (SELECT b.shard, b.system_id FROM %[1]s b WHERE b.outbox = s.outbox AND b.shard <= 0 AND b.shard <> %[2]d ORDER BY b.shard LIMIT 1) l
WHERE s.outbox = $1 AND s.shard = 0 AND (l.shard = 0 OR l.system_id <> s.system_id)%[3]s
ON CONFLICT DO NOTHING`, t.SQLName(), progressRow, t.outbox.GuardSQL("AND")), t.Name())
	if err != nil {
		return 0, fmt.Errorf("record the previous server in %s: %w", t.SQLName(), err)
	}

	err = postgres.Prepared(ctx, conn,
		fmt.Sprintf("/* walrelay:servers */ SELECT count(*) FROM %s WHERE outbox = $1 AND shard < %d", t.SQLName(), progressRow), t.Name()).Scan(&n)
	if err != nil {
		return 0, fmt.Errorf("record the previous server in %s: %w", t.SQLName(), err)
	}

	return n, nil
}

// MarkedByHand reports whether an operator has marked any row as published since a relay with keep last streamed.
// It ignores the rows of other shards, whose relays may have left keep.
func (t Table) MarkedByHand(ctx context.Context, conn *pgx.Conn, info table.Info) (marked bool, err error) {
	stored, err := t.ReadSettings(ctx, conn, info)
	if err != nil {
		return false, err
	}

	rows := fmt.Sprintf("0, %d", recordRow)
	if !stored.Changed.IsZero() { // a relay that was leaving keep may have marked rows until the gap
		rows += fmt.Sprintf(", %d", gapRow)
	}

	// This may scan the whole table.
	err = conn.QueryRow(ctx, fmt.Sprintf(`/* walrelay:marked-by-hand */
SELECT EXISTS (SELECT FROM %s WHERE %s > (SELECT max(updated_at) FROM %s WHERE outbox = $1 AND shard IN (%s)) AND %s)`,
		t.outbox.Table.SQL(), pgx.Identifier{t.outbox.Columns.PublishedAt}.Sanitize(), t.SQLName(), rows, cmp.Or(info.Definition.Filter, "true")),
		t.Name()).Scan(&marked)
	if err != nil {
		return false, fmt.Errorf("check for rows marked as published: %w", err)
	}

	return marked, nil
}

// writeSQL uses literals, because a replication connection supports only the simple query protocol.
func (t Table) writeSQL(info table.Info, s State) string {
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
		t.SQLName(), postgres.Literal(t.Name()), info.TableOID, t.outbox.GuardSQL("WHERE"), postgres.Literal(string(s.Phase)), snapshot, until)
}

// WriteState stores the state durably. It uses the connection that holds the advisory lock, so a
// former leader cannot overwrite the state.
func (t Table) WriteState(ctx context.Context, lockHolder *pgconn.PgConn, info table.Info, s State) error {
	if _, err := postgres.WriteSimple(ctx, lockHolder, t.writeSQL(info, s)); err != nil {
		return fmt.Errorf("write %s: %w", t.SQLName(), err)
	}
	return nil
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
