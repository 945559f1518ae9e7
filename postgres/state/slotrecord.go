package state

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"

	"github.com/jackc/pglogrepl"
	"github.com/jackc/pgx/v5"

	"walrelay/outbox"
	"walrelay/postgres"
	"walrelay/postgres/table"
)

// recordWALBytes estimates the WAL of one write of a SlotRecord, excluding the outbox name and the
// encoded text: the row lock, update and commit, and the running-transactions record that the
// background writer adds after any activity.
const recordWALBytes = 304

// Recovery returns "table" if the missed events can be published from the table, and otherwise
// "incomplete". Logs, metrics and the status report this value as "recovery".
func (g Gap) Recovery() string {
	if g.Unrecovered() {
		return "incomplete"
	}
	return "table"
}

// Unrecovered reports whether the gap may have missed events that only the WAL had, and walrelay slot
// recover has not dealt with it.
func (g Gap) Unrecovered() bool { return g.WALOnly && !g.Recovered }

// Values of Gap.Cause.
const (
	CauseSlotGone    = "slot_gone"
	CauseSlotLost    = "slot_lost"
	CauseSlotMoved   = "slot_moved"   // someone else recreated or advanced the slot
	CausePublication = "publication"  // the publication did not include the table, or a child of it
	CausePolled      = "polled"       // the stream skipped rows without proof that polling had published them
	CauseRetainedWAL = "retained_wal" // the disk guard dropped the slot
	CauseEncoding    = "encoding"     // the slot was advanced past text that cannot be converted to UTF-8
	CauseDeleted     = "deleted"      // the application deleted rows before a poll read them
)

// LostSlot reports whether the gap arose because the slot was dropped by someone else or invalidated.
func (g Gap) LostSlot() bool { return g.Cause == CauseSlotGone || g.Cause == CauseSlotLost }

// Summary describes a gap from which the table cannot recover.
func (g Gap) Summary() string {
	if g.Cause == CauseDeleted {
		return "Events are lost: the application deleted their rows before a poll read them"
	}
	return fmt.Sprintf("Events may be missing: the WAL from %v to %v was not delivered (%s)", g.From, g.To, g.Cause)
}

// Remedy tells the operator what to do about the gap.
func (g Gap) Remedy(p table.Program) string {
	if g.Cause == CauseDeleted {
		return "set RELAY_MODE=wal, which gives every table a slot, and resend the events"
	}

	if g.WALOnly {
		return "with RELAY_AFTER_PUBLISH=keep, stop the relays and run " + p.Command("slot recover") +
			" (docs/advanced/without-marks.md#recovery-with-keep); " +
			"with mark, find missing events with " + p.Command("audit") + " and publish them with " + p.Command("replay") + "; " +
			"the application must resend logical messages, and events whose rows it deleted"
	}
	return "none, unless the application deletes rows before they are published: pending rows are published from the table"
}

// ErrLocked reports that another transaction has locked walrelay_state.
var ErrLocked = errors.New("another transaction has locked walrelay_state")

// ReadSlot returns the slot record and the last gap. Each is zero if it has not been stored.
func (t Table) ReadSlot(ctx context.Context, conn *pgx.Conn) (r SlotRecord, g Gap, err error) {
	return t.QueueSlot(ctx, postgres.NewBatch(conn))()
}

// QueueSlot is ReadSlot in a batch.
func (t Table) QueueSlot(ctx context.Context, b *postgres.Batch) func() (SlotRecord, Gap, error) {
	rows := b.Query(ctx, fmt.Sprintf(`/* walrelay:slot-read */
SELECT s.shard, s.snapshot, coalesce(s.until_lsn, '0/0'), s.system_id = c.system_identifier FROM %[1]s s, pg_control_system() c
WHERE s.outbox = $1 AND (s.shard BETWEEN %[2]d AND %[3]d OR s.shard BETWEEN %[4]d AND %[5]d) AND s.snapshot IS NOT NULL%[7]s
UNION ALL (SELECT shard, '', '0/0'::pg_lsn, true FROM %[1]s WHERE outbox = $1 AND shard > %[6]d AND snapshot IS NOT NULL LIMIT 1)
ORDER BY 1`, t.SQLName(), recordRow, publicationRow, firstSpareRow, lastSpareRow, snapshotRow, t.outbox.GuardSQL("AND")), t.Name())
	return func() (r SlotRecord, g Gap, err error) {
		var (
			kind        rowKind
			text        string
			limit       pglogrepl.LSN
			sameCluster bool
		)

		parse := func() error {
			switch {
			case kind == gapRow:
				return json.Unmarshal([]byte(text), &g)
			case kind == publicationRow && sameCluster:
				return json.Unmarshal([]byte(text), &r.Publication)
			case kind == publicationRow:
				return nil
			case kind > snapshotRow:
				r.UnfinishedSnapshot = true
				return nil
			}
			return r.merge(text, limit, sameCluster)
		}

		err = rows.ForEach([]any{(*int32)(&kind), &text, &limit, &sameCluster}, func() error {
			if err := parse(); err != nil {
				return t.malformedRow(kind, err)
			}
			return nil
		})
		if err != nil {
			return SlotRecord{}, Gap{}, fmt.Errorf("read the slot record from %s: %w", t.SQLName(), err)
		}
		return r, g, nil
	}
}

// malformedRow is fatal: a retry cannot succeed, and ignoring the row could hide a WAL gap.
func (t Table) malformedRow(kind rowKind, err error) error {
	return &postgres.FatalError{
		Reason: fmt.Sprintf("a row of %s is malformed, so WAL gaps cannot be detected", t.SQLName()),
		Remedy: postgres.ShowSQL("DELETE FROM %s WHERE outbox = %s AND shard = %d", t.SQLName(), postgres.Literal(t.Name()), kind) +
			"start the relay, and check for missing events with " + t.outbox.Command("audit"),
		Err: err,
	}
}

// WriteSlot stores the record durably and returns its Limit. It returns ErrLocked, without waiting,
// if the row is locked.
func (t Table) WriteSlot(ctx context.Context, conn *pgx.Conn, info table.Info, r SlotRecord) (pglogrepl.LSN, error) {
	return t.writeRow(ctx, conn, info, recordRow, r.text(), r.Confirmed)
}

// WriteGap replaces the last gap.
func (t Table) WriteGap(ctx context.Context, conn *pgx.Conn, info table.Info, g Gap) error {
	return t.writeJSON(ctx, conn, info, gapRow, g)
}

func (t Table) writeJSON(ctx context.Context, conn *pgx.Conn, info table.Info, kind rowKind, record any) error {
	text, err := json.Marshal(record)
	if err != nil {
		return err
	}
	_, err = t.writeRow(ctx, conn, info, kind, string(text), 0)
	return err
}

// writeRow upserts a row of walrelay_state and returns its until_lsn: lsn plus the WAL of the
// write. It never lowers until_lsn within a cluster, because a former leader's statement may arrive
// late.
func (t Table) writeRow(ctx context.Context, conn *pgx.Conn, info table.Info, kind rowKind, text string, lsn pglogrepl.LSN) (limit pglogrepl.LSN, err error) {
	until := fmt.Sprintf("$5::pg_lsn + (%d + octet_length($1::text || $4::text))", recordWALBytes)
	w := rowWrite{tag: "slot-write", kind: kind, byKey: fmt.Sprintf(`
WITH locked AS MATERIALIZED (SELECT FROM %[1]s WHERE outbox = $1 AND shard = $2%[3]s FOR UPDATE SKIP LOCKED)
INSERT INTO %[1]s AS s (outbox, shard, table_oid, system_id, snapshot, until_lsn)
SELECT $1, $2, $3::oid, system_identifier, $4::text, %[2]s FROM pg_control_system()
WHERE EXISTS (SELECT FROM locked) OR NOT EXISTS (SELECT FROM %[1]s WHERE outbox = $1 AND shard = $2)
ON CONFLICT (outbox, shard) DO UPDATE SET table_oid = excluded.table_oid, system_id = excluded.system_id, snapshot = excluded.snapshot,
  until_lsn = greatest(excluded.until_lsn, CASE WHEN s.system_id = excluded.system_id THEN s.until_lsn END), updated_at = now()`,
		t.SQLName(), until, t.outbox.GuardSQL("AND"))}

	if kind == recordRow { // the other rows seldom change
		const same = "outbox = $1 AND shard = $2 AND system_id = (SELECT system_identifier FROM pg_control_system())"
		w.byAddress = fmt.Sprintf(`
UPDATE %s SET table_oid = $3::oid, snapshot = $4::text, until_lsn = greatest(%s, until_lsn), updated_at = now()
WHERE %s%s`, t.SQLName(), until, t.atAddressSQL("$6", same), t.outbox.GuardSQL("AND"))
	}

	limit, err = t.write(ctx, conn, w, t.Name(), int32(kind), info.TableOID, text, lsn)
	if err != nil {
		return 0, fmt.Errorf("write the slot record to %s: %w", t.SQLName(), err)
	}

	return limit, nil
}

// OtherSlotUser returns another outbox of the schema whose slot record names this slot, or "". It
// ignores tables that no publication lists any longer, because they have stopped using the slot.
func (t Table) OtherSlotUser(ctx context.Context, conn *pgx.Conn, name string, table uint32) (other string, err error) {
	err = postgres.Query(ctx, conn, fmt.Sprintf(`/* walrelay:slot-recorded */
SELECT coalesce(min(s.outbox), '') FROM %s s
WHERE s.shard = %d AND split_part(s.snapshot, ' ', 1) = $1 AND s.outbox <> $2 AND s.table_oid <> $3
  AND EXISTS (SELECT FROM pg_publication_rel r WHERE r.prrelid = s.table_oid)`, t.SQLName(), recordRow), name, t.Name(), table).Scan(&other)
	if err != nil {
		return "", fmt.Errorf("look up the outbox of slot %q: %w", name, err)
	}
	if other != "" {
		other = outbox.Table{Schema: t.outbox.Table.Schema, Name: other}.String()
	}
	return other, nil
}
