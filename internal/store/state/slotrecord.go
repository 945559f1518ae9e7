package state

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"time"

	"github.com/jackc/pglogrepl"
	"github.com/jackc/pgx/v5"

	"walrelay/internal/conn/postgres"
	"walrelay/internal/store/table"
	"walrelay/outbox"
)

// The slot record, the last gap and the publication record are rows of walrelay_state, identified
// by these values of the shard column. Earlier releases never read rows with such high values.
const (
	recordShard      = 1 << 16
	gapShard         = recordShard + 1
	publicationShard = recordShard + 2

	// Spare rows hold the slot record while another transaction has locked its usual row.
	firstSpareShard = recordShard + 1<<12
	lastSpareShard  = firstSpareShard + 1<<12
)

// SlotRecord stores how far the relay may have advanced its slot. It is written before an LSN is
// confirmed to PostgreSQL, so a slot that is past Limit was recreated or advanced by someone else.
type SlotRecord struct {
	Slot      string
	Confirmed pglogrepl.LSN // every event before it is delivered or lies in a reported gap

	// Limit is the highest LSN that may be confirmed: Confirmed plus the WAL that writing this
	// record generates. Without that margin, confirming the WAL of one write would require another
	// write, and the slot would never reach the end of the WAL, which pg_upgrade demands. Limit is
	// 0 if there is no record for this cluster.
	Limit pglogrepl.LSN

	// DeletedAt is when the application last deleted an unpublished row, in Unix seconds, or 0.
	DeletedAt int64

	// Verified is the slot's confirmed LSN when the catalog last matched Publication.
	Verified pglogrepl.LSN

	// Publication rarely changes, so it has its own row, which WritePublication writes.
	Publication PublicationRecord

	Timeline int32 // of the server on which the record was written, or 0

	// UnfinishedSnapshot is set by ReadSlot if rows of the initial snapshot remain.
	UnfinishedSnapshot bool

	spare int32 // shard of the newest spare row, or 0
}

// recordFormat encodes Slot, Confirmed, DeletedAt, Verified and Timeline. The margin in Limit depends
// on the length of this text, so the numbers have a fixed width.
const recordFormat = "%s %016X %010d %016X %07X"

// recordWALBytes estimates the WAL of one write of a SlotRecord, excluding the outbox name and the
// encoded text: the row lock, update and commit, and the running-transactions record that the
// background writer adds after any activity.
const recordWALBytes = 304

// Gap is a range of WAL that the stream did not deliver.
type Gap struct {
	Cause string        `json:"cause"`
	From  pglogrepl.LSN `json:"from"` // 0 if unknown
	To    pglogrepl.LSN `json:"to"`   // provisional while Open
	At    time.Time     `json:"at"`
	Open  bool          `json:"open"` // streaming has not resumed

	// WALOnly is set if the missed events cannot be recovered from the table: with
	// RELAY_AFTER_PUBLISH=keep, or if the application is known to delete its rows.
	WALOnly bool `json:"wal_only"`
}

// Recovery returns "table" if the missed events can be published from the table, and otherwise
// "incomplete". Logs, metrics and the status report this value as "recovery".
func (g Gap) Recovery() string {
	if g.WALOnly {
		return "incomplete"
	}
	return "table"
}

// Remedy tells the operator what to do about the gap.
func (g Gap) Remedy() string {
	if g.WALOnly {
		return "find unpublished rows with walrelay audit and publish them with walrelay replay, or with RELAY_AFTER_PUBLISH=keep as in docs/modes.md#recovery-with-keep; the application must resend events whose rows it deleted"
	}
	return "none, unless the application deletes rows before they are published: pending rows are published from the table"
}

// ErrLocked reports that another transaction has locked walrelay_state.
var ErrLocked = errors.New("another transaction has locked walrelay_state")

// errRowLocked is ErrLocked for a lock that leaves the other rows of the table writable.
var errRowLocked = fmt.Errorf("%w", ErrLocked)

// ReadSlot returns the slot record and the last gap. Each is zero if it has not been stored.
func (t Table) ReadSlot(ctx context.Context, conn *pgx.Conn) (r SlotRecord, g Gap, err error) {
	ctx, done := postgres.WithTimeout(ctx)
	defer done()
	var (
		shard       int32
		text        string
		limit       pglogrepl.LSN
		sameCluster bool
	)
	rows := postgres.Query(ctx, conn, fmt.Sprintf(`/* walrelay:slot-read */
SELECT s.shard, s.snapshot, coalesce(s.until_lsn, '0/0'), s.system_id = c.system_identifier FROM %[1]s s, pg_control_system() c
WHERE s.outbox = $1 AND (s.shard BETWEEN %[2]d AND %[3]d OR s.shard BETWEEN %[4]d AND %[5]d) AND s.snapshot IS NOT NULL
UNION ALL (SELECT shard, '', '0/0'::pg_lsn, true FROM %[1]s WHERE outbox = $1 AND shard > %[6]d AND snapshot IS NOT NULL LIMIT 1)
ORDER BY 1`, t.SQLName(), recordShard, publicationShard, firstSpareShard, lastSpareShard, snapshotShard), t.Name())
	parse := func() error {
		switch {
		case shard == gapShard:
			return json.Unmarshal([]byte(text), &g)
		case shard == publicationShard && sameCluster:
			return json.Unmarshal([]byte(text), &r.Publication)
		case shard == publicationShard:
			return nil
		case shard > snapshotShard:
			r.UnfinishedSnapshot = true
			return nil
		case shard >= firstSpareShard:
			r.spare = shard
		}
		return r.merge(text, limit, sameCluster)
	}
	err = rows.ForEach([]any{&shard, &text, &limit, &sameCluster}, func() error {
		if err := parse(); err != nil {
			return t.malformedRow(shard, err)
		}
		return nil
	})
	if err != nil {
		return SlotRecord{}, Gap{}, fmt.Errorf("read the slot record from %s: %w", t.SQLName(), err)
	}
	return r, g, nil
}

// malformedRow is fatal: a retry cannot succeed, and ignoring the row could hide a WAL gap.
func (t Table) malformedRow(shard int32, err error) error {
	return &postgres.FatalError{
		Reason: fmt.Sprintf("a row of %s is malformed, so WAL gaps cannot be detected", t.SQLName()),
		Remedy: fmt.Sprintf("run DELETE FROM %s WHERE outbox = %s AND shard = %d, start the relay, and check for missing events with walrelay audit",
			t.SQLName(), postgres.Literal(t.Name()), shard),
		Err: err,
	}
}

// merge adopts a stored copy of the record unless r is at least as recent.
func (r *SlotRecord) merge(text string, limit pglogrepl.LSN, sameCluster bool) error {
	const required = 4 // Timeline may be absent
	next := *r
	if n, err := fmt.Sscanf(text, recordFormat, &next.Slot, (*uint64)(&next.Confirmed), &next.DeletedAt, (*uint64)(&next.Verified), &next.Timeline); n < required {
		return err
	}
	if next.Limit = limit; !sameCluster {
		next.Confirmed, next.Limit, next.Verified, next.Timeline = 0, 0, 0, 0
	}
	if r.Slot == "" || next.Limit > r.Limit {
		*r = next
	}
	return nil
}

func (r SlotRecord) text() string {
	return fmt.Sprintf(recordFormat, r.Slot, uint64(r.Confirmed), r.DeletedAt, uint64(r.Verified), r.Timeline)
}

// WriteSlot stores the record durably and returns its Limit. If its row is locked, it uses a spare
// row, because row locks cannot block an insert. Otherwise the next leader could not tell the
// relay's own progress from a slot that someone else has advanced.
func (t Table) WriteSlot(ctx context.Context, conn *pgx.Conn, v table.Info, r SlotRecord) (pglogrepl.LSN, error) {
	limit, err := t.writeRow(ctx, conn, v, recordShard, r.text(), r.Confirmed)
	for shard := max(r.spare, firstSpareShard); errors.Is(err, errRowLocked) && shard <= lastSpareShard; shard++ {
		limit, err = t.writeRow(ctx, conn, v, shard, r.text(), r.Confirmed)
	}
	return limit, err
}

// WriteGap replaces the last gap.
func (t Table) WriteGap(ctx context.Context, conn *pgx.Conn, v table.Info, g Gap) error {
	text, err := json.Marshal(g)
	if err == nil {
		_, err = t.writeRow(ctx, conn, v, gapShard, string(text), 0)
	}
	return err
}

// writeRow upserts a row of walrelay_state and returns its until_lsn: lsn plus the WAL of the
// write. It never lowers until_lsn within a cluster, because a former leader's statement may arrive
// late.
func (t Table) writeRow(ctx context.Context, conn *pgx.Conn, v table.Info, shard int32, text string, lsn pglogrepl.LSN) (limit pglogrepl.LSN, err error) {
	ctx, done := postgres.WithTimeout(ctx)
	defer done()
	err = postgres.Query(ctx, conn, fmt.Sprintf(`/* walrelay:slot-write */
WITH locked AS MATERIALIZED (SELECT FROM %[1]s WHERE outbox = $1 AND shard = $2 FOR UPDATE SKIP LOCKED)
INSERT INTO %[1]s AS s (outbox, shard, table_oid, system_id, snapshot, until_lsn)
SELECT $1, $2, $3::oid, system_identifier, $4::text, $5::pg_lsn + (%[2]d + octet_length($1 || $4)) FROM pg_control_system()
WHERE EXISTS (SELECT FROM locked) OR NOT EXISTS (SELECT FROM %[1]s WHERE outbox = $1 AND shard = $2)
ON CONFLICT (outbox, shard) DO UPDATE SET table_oid = excluded.table_oid, system_id = excluded.system_id, snapshot = excluded.snapshot,
  until_lsn = greatest(excluded.until_lsn, CASE WHEN s.system_id = excluded.system_id THEN s.until_lsn END), updated_at = now()
RETURNING until_lsn`, t.SQLName(), recordWALBytes), t.Name(), shard, v.TableOID, text, lsn).Scan(&limit)
	if errors.Is(err, pgx.ErrNoRows) {
		err = errRowLocked
	} else if postgres.IsLockTimeout(err) {
		err = ErrLocked
	}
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
  AND EXISTS (SELECT FROM pg_publication_rel r WHERE r.prrelid = s.table_oid)`, t.SQLName(), recordShard), name, t.Name(), table).Scan(&other)
	if err != nil {
		return "", fmt.Errorf("look up the outbox of slot %q: %w", name, err)
	}
	if other != "" {
		other = outbox.Table{Schema: t.outbox.Table.Schema, Name: other}.String()
	}
	return other, nil
}
