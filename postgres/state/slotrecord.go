package state

import (
	"context"
	"encoding/json"
	"fmt"
	"time"

	"github.com/jackc/pglogrepl"
	"github.com/jackc/pgx/v5"

	"walrelay/outbox"
	"walrelay/postgres"
	"walrelay/postgres/table"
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

	// DeletedAt is when the application last deleted an unpublished row, or the disk guard could not rule that out. It is in Unix seconds, or 0.
	DeletedAt int64

	// Verified is the slot's confirmed LSN when the catalog last matched Publication.
	Verified pglogrepl.LSN

	// Publication rarely changes, so it has its own row, which PublicationStore writes.
	Publication PublicationRecord

	Timeline int32 // of the server on which the record was written, or 0

	Horizon Horizon // advanced only by a stream with RELAY_AFTER_PUBLISH=keep

	// UnfinishedSnapshot is set by SlotStore.Read if rows of the initial snapshot remain.
	UnfinishedSnapshot bool
}

// recordFormat encodes Slot, Confirmed, DeletedAt, Verified and Timeline. The margin in Limit depends
// on the length of this text, so the numbers have a fixed width.
const recordFormat = "%s %016X %010d %016X %07X"

// horizonFormat follows recordFormat if the horizon is known.
const horizonFormat = " %016X %010d"

func (r SlotRecord) text() string {
	text := fmt.Sprintf(recordFormat, r.Slot, uint64(r.Confirmed), r.DeletedAt, uint64(r.Verified), r.Timeline)
	if r.Horizon != (Horizon{}) {
		text += fmt.Sprintf(horizonFormat, r.Horizon.XID, r.Horizon.At)
	}
	return text
}

// merge adopts a stored copy of the record unless r is at least as recent.
func (r *SlotRecord) merge(text string, limit pglogrepl.LSN, sameCluster bool) error {
	const required = 4 // Timeline and Horizon may be absent
	next := *r
	next.Horizon = Horizon{}
	n, err := fmt.Sscanf(text, recordFormat+horizonFormat,
		&next.Slot, (*uint64)(&next.Confirmed), &next.DeletedAt, (*uint64)(&next.Verified), &next.Timeline, &next.Horizon.XID, &next.Horizon.At)
	if n < required {
		return err
	}

	next.Limit = limit
	if !sameCluster {
		next.Confirmed = 0
		next.Limit = 0
		next.Verified = 0
		next.Timeline = 0
		next.Horizon.XID = 0
	}

	if r.Slot == "" || next.Limit > r.Limit {
		*r = next
	}

	return nil
}

// SlotStore keeps the SlotRecord in recordRow, with its Limit in until_lsn. The spare rows are copies that earlier releases
// wrote while that row was locked. They are only read.
type SlotStore struct{ store }

// SlotOf returns the SlotStore of an outbox.
func SlotOf(o *table.Outbox) SlotStore { return SlotStore{store{o}} }

// Read returns the slot record and the last gap. Each is zero if it has not been stored.
func (st SlotStore) Read(ctx context.Context, conn *pgx.Conn) (r SlotRecord, g Gap, err error) {
	return st.Queue(ctx, postgres.NewBatch(conn))()
}

// Queue is Read in a batch.
func (st SlotStore) Queue(ctx context.Context, b *postgres.Batch) func() (SlotRecord, Gap, error) {
	rows := b.Query(ctx, fmt.Sprintf(`/* walrelay:slot-read */
SELECT s.shard, s.snapshot, coalesce(s.until_lsn, '0/0'), s.system_id = c.system_identifier FROM %[1]s s, pg_control_system() c
WHERE s.outbox = $1 AND (s.shard BETWEEN %[2]d AND %[3]d OR s.shard BETWEEN %[4]d AND %[5]d) AND s.snapshot IS NOT NULL%[7]s
UNION ALL (SELECT shard, '', '0/0'::pg_lsn, true FROM %[1]s WHERE outbox = $1 AND shard > %[6]d AND snapshot IS NOT NULL LIMIT 1)
ORDER BY 1`, st.SQLName(), recordRow, publicationRow, firstSpareRow, lastSpareRow, snapshotRow, st.outbox.GuardSQL("AND")), st.Name())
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
				return st.malformedRow(kind, err)
			}
			return nil
		})
		if err != nil {
			return SlotRecord{}, Gap{}, fmt.Errorf("read the slot record from %s: %w", st.SQLName(), err)
		}
		return r, g, nil
	}
}

// malformedRow is fatal: a retry cannot succeed, and ignoring the row could hide a WAL gap.
func (st SlotStore) malformedRow(kind rowKind, err error) error {
	return &postgres.FatalError{
		Reason: fmt.Sprintf("a row of %s is malformed, so WAL gaps cannot be detected", st.SQLName()),
		Remedy: postgres.ShowSQL("DELETE FROM %s WHERE outbox = %s AND shard = %d", st.SQLName(), postgres.Literal(st.Name()), kind) +
			"start the relay, and check for missing events with " + st.outbox.Command("audit"),
		Err: err,
	}
}

// Write stores the record durably and returns its Limit. It returns ErrLocked, without waiting,
// if the row is locked.
func (st SlotStore) Write(ctx context.Context, conn *pgx.Conn, info table.Info, r SlotRecord) (pglogrepl.LSN, error) {
	return st.writeRow(ctx, conn, info, recordRow, r.text(), r.Confirmed)
}

// Age returns the time since the last Write by PostgreSQL's clock, or 0 without a record.
func (st SlotStore) Age(ctx context.Context, conn *pgx.Conn) (time.Duration, error) {
	var seconds float64
	err := postgres.Query(ctx, conn, fmt.Sprintf(`/* walrelay:slot-age */
SELECT coalesce(extract(epoch FROM clock_timestamp() - max(updated_at)), 0)::float8 FROM %s WHERE outbox = $1 AND shard = %d`,
		st.SQLName(), recordRow), st.Name()).Scan(&seconds)
	if err != nil {
		return 0, fmt.Errorf("read the time of the slot record from %s: %w", st.SQLName(), err)
	}
	return time.Duration(seconds * float64(time.Second)), nil
}

// OtherUser returns another outbox of the schema whose slot record names this slot, or "". It
// ignores tables that no publication lists any longer, because they have stopped using the slot.
func (st SlotStore) OtherUser(ctx context.Context, conn *pgx.Conn, name string, table uint32) (other string, err error) {
	err = postgres.Query(ctx, conn, fmt.Sprintf(`/* walrelay:slot-recorded */
SELECT coalesce(min(s.outbox), '') FROM %s s
WHERE s.shard = %d AND split_part(s.snapshot, ' ', 1) = $1 AND s.outbox <> $2 AND s.table_oid <> $3
  AND EXISTS (SELECT FROM pg_publication_rel r WHERE r.prrelid = s.table_oid)`, st.SQLName(), recordRow), name, st.Name(), table).Scan(&other)
	if err != nil {
		return "", fmt.Errorf("look up the outbox of slot %q: %w", name, err)
	}
	if other != "" {
		other = outbox.Table{Schema: st.outbox.Table.Schema, Name: other}.String()
	}
	return other, nil
}
