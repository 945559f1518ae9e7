package state

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"time"

	"github.com/jackc/pgx/v5"

	"walrelay/postgres"
	"walrelay/postgres/table"
)

const maxIgnoredAttempts = 10

// Ignored records the rows that were inserted as published, which retention must keep. All shards share it.
type Ignored struct {
	table.Unsent
	Released time.Time `json:"released,omitzero"`  // the server's time at the last walrelay release-ignored
	Intended bool      `json:"intended,omitempty"` // later rows are released too

	stored string // the text that was read, or ""
}

// ReadIgnored returns the record, which is zero if none is stored or readable. Like ReadState, it matches a renamed table by its OID.
func (t Table) ReadIgnored(ctx context.Context, conn *pgx.Conn, info table.Info) (record Ignored, err error) {
	err = postgres.Query(ctx, conn, fmt.Sprintf(`/* walrelay:ignored-read */
SELECT s.snapshot FROM %s s, pg_control_system() c
WHERE s.shard = %d AND s.snapshot IS NOT NULL AND (s.outbox = $1 OR s.table_oid = $2 AND s.system_id = c.system_identifier)%s
ORDER BY s.outbox <> $1, s.updated_at DESC LIMIT 1`, t.SQLName(), ignoredRow, t.outbox.GuardSQL("AND")),
		t.outbox.Table.Name, info.TableOID).Scan(&record.stored)
	if errors.Is(err, pgx.ErrNoRows) || postgres.IsUnreadable(err) {
		return record, nil
	}
	if err != nil {
		return record, fmt.Errorf("read the ignored rows from %s: %w", t.SQLName(), err)
	}

	if err := json.Unmarshal([]byte(record.stored), &record); err != nil {
		return record, fmt.Errorf("read row %d of %s: %w", ignoredRow, t.SQLName(), err)
	}
	return record, nil
}

// replaceIgnored stores a changed result of ReadIgnored. It returns false if another process has changed the record since.
func (t Table) replaceIgnored(ctx context.Context, conn *pgx.Conn, info table.Info, record Ignored) (replaced bool, err error) {
	text, err := json.Marshal(record)
	if err != nil {
		return false, err
	}

	tag, err := postgres.Write(ctx, conn, fmt.Sprintf(`/* walrelay:ignored-write */
INSERT INTO %s AS s (outbox, shard, table_oid, system_id, snapshot) SELECT $1, %d, $2::oid, system_identifier, $3::text FROM pg_control_system()%s
ON CONFLICT (outbox, shard) DO UPDATE SET table_oid = excluded.table_oid, system_id = excluded.system_id, snapshot = excluded.snapshot, updated_at = now()
WHERE s.snapshot IS NULL OR s.snapshot = $4::text`, t.SQLName(), ignoredRow, t.outbox.GuardSQL("WHERE")),
		t.outbox.Table.Name, info.TableOID, string(text), record.stored)
	if err != nil {
		return false, fmt.Errorf("write the ignored rows to %s: %w", t.SQLName(), err)
	}
	return tag.RowsAffected() > 0, nil
}

// AddIgnored adds rows to the record, unless they are intended.
func (t Table) AddIgnored(ctx context.Context, conn *pgx.Conn, info table.Info, rows table.Unsent) error {
	return t.changeIgnored(ctx, conn, info, func(record *Ignored) bool {
		needed := !record.Intended && !record.Covers(rows)
		record.Unsent = record.Union(rows)
		return needed
	})
}

// ReleaseIgnored removes the rows of release from the record, and stores its other fields. Ranges that have grown meanwhile stay.
func (t Table) ReleaseIgnored(ctx context.Context, conn *pgx.Conn, info table.Info, release Ignored) error {
	return t.changeIgnored(ctx, conn, info, func(record *Ignored) bool {
		release.Delay = record.Delay
		record.Unsent = record.Without(release.Unsent)
		record.Released = release.Released
		record.Intended = release.Intended
		return true
	})
}

// changeIgnored stores the changed record if change returns true. It begins again after a concurrent change.
func (t Table) changeIgnored(ctx context.Context, conn *pgx.Conn, info table.Info, change func(*Ignored) bool) error {
	for range maxIgnoredAttempts {
		record, err := t.ReadIgnored(ctx, conn, info)
		if err != nil {
			return err
		}
		if !change(&record) {
			return nil
		}

		if replaced, err := t.replaceIgnored(ctx, conn, info, record); replaced || err != nil {
			return err
		}
	}
	return ErrLocked
}
