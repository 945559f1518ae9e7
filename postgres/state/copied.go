package state

import (
	"context"
	"fmt"
	"strings"

	"github.com/jackc/pgx/v5"

	"walrelay/checkpoint"
	"walrelay/postgres"
	"walrelay/postgres/table"
)

// QueueCheckNotSwapped refuses a table that has state under another name, while its present name has the
// state of another table. State and dead letters are found by name, so it would use the wrong ones.
func (t Table) QueueCheckNotSwapped(ctx context.Context, b *postgres.Batch, info table.Info) func() error {
	rows := b.Query(ctx, fmt.Sprintf(`/* walrelay:swapped */
SELECT coalesce((SELECT own.outbox FROM %[1]s s JOIN %[1]s own USING (shard, system_id) JOIN pg_control_system() c ON c.system_identifier = system_id
  WHERE shard = 0 AND s.outbox = $1 AND s.table_oid <> $2 AND own.table_oid = $2 ORDER BY own.updated_at DESC LIMIT 1), '')`, t.SQLName())+
		t.outbox.GuardSQL("WHERE"), t.Name(), info.TableOID)
	return func() error {
		var former string
		err := rows.Scan(&former)
		switch {
		case err != nil && !postgres.IsPermissionDenied(err): // CheckAccess reports missing privileges
			return fmt.Errorf("read %s: %w", t.SQLName(), err)
		case former == "":
			return nil
		}

		return &postgres.FatalError{
			Reason: fmt.Sprintf("table %s was %s.%s, and its new name has another table's state and dead letters", t.outbox.Table, t.outbox.Table.Schema, former),
			Remedy: "rename it back; if the other table is no longer published, instead rename the dead-letter table too and run" +
				postgres.ShowSQL("%s", t.ResetSQL()),
		}
	}
}

// QueueResetIfCopied clears the stream's state if it was written for another table, as after a schema was
// cloned or restored. It keeps the pauses and the previous servers. walrelay_state must exist, the table must
// have no slot, and the caller must hold its advisory lock.
//
// If the table has moved here from another cluster, and only the WAL may have held some of its events,
// the state stays, so that the gap is reported.
func (t Table) QueueResetIfCopied(ctx context.Context, b *postgres.Batch, info table.Info) func() (reset bool, err error) {
	access := t.QueueCheckAccess(ctx, b)
	read := PhaseOf(t.outbox).queue(ctx, b, info)
	return func() (bool, error) {
		_, why, err := access()
		if err != nil {
			return false, err
		}
		if why != "" {
			return false, nil
		}
		s, err := read()
		if err != nil {
			return false, err
		}
		if !s.Replaced {
			return false, nil
		}
		return t.resetCopied(ctx, b.Conn, info, s)
	}
}

func (t Table) resetCopied(ctx context.Context, conn *pgx.Conn, info table.Info, s State) (reset bool, err error) {
	record, _, err := SlotOf(t.outbox).Read(ctx, conn)
	if err != nil {
		return false, err
	}

	phase := Polling
	if t.outbox.AfterPublish == checkpoint.Keep || s.Phase == Unknown {
		phase = Unknown
	}

	sameName := record.Slot == t.outbox.Names.Slot() || strings.HasPrefix(record.Slot, t.outbox.Names.Publication()+"_db")
	if sameName && record.Limit == 0 && (phase == Unknown || record.DeletedAt != 0) {
		return false, nil
	}

	return t.change(ctx, conn, "reset the copied rows of", fmt.Sprintf(`/* walrelay:reset-copied */
UPDATE %[1]s SET table_oid = $2, phase = CASE shard WHEN 0 THEN $3 ELSE '' END, snapshot = NULL, until_lsn = NULL
WHERE outbox = $1 AND shard >= %[2]d AND shard <> %[3]d AND EXISTS (SELECT FROM %[1]s WHERE outbox = $1 AND shard = 0 AND table_oid <> $2)`,
		t.SQLName(), progressRow, shardingRow)+t.outbox.GuardSQL("AND"), t.Name(), info.TableOID, string(phase))
}
