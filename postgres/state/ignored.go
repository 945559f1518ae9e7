package state

import (
	"context"
	"encoding/json"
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

// IgnoredStore keeps the Ignored record in ignoredRow, as JSON.
type IgnoredStore struct{ store }

// IgnoredOf returns the IgnoredStore of an outbox.
func IgnoredOf(o *table.Outbox) IgnoredStore { return IgnoredStore{store{o}} }

// Read returns the record, which is zero if none is stored or readable. Like PhaseStore, it matches a renamed table by its OID.
func (st IgnoredStore) Read(ctx context.Context, conn *pgx.Conn, info table.Info) (record Ignored, err error) {
	err = postgres.Query(ctx, conn, fmt.Sprintf(`/* walrelay:ignored-read */
SELECT s.snapshot FROM %s s, pg_control_system() c
WHERE s.shard = %d AND s.snapshot IS NOT NULL AND (s.outbox = $1 OR s.table_oid = $2 AND s.system_id = c.system_identifier)%s
ORDER BY s.outbox <> $1, s.updated_at DESC LIMIT 1`, st.SQLName(), ignoredRow, st.outbox.GuardSQL("AND")),
		st.outbox.Table.Name, info.TableOID).Scan(&record.stored)
	if isAbsent(err) {
		return record, nil
	}
	if err != nil {
		return record, fmt.Errorf("read the ignored rows from %s: %w", st.SQLName(), err)
	}

	if err := json.Unmarshal([]byte(record.stored), &record); err != nil {
		return record, fmt.Errorf("read row %d of %s: %w", ignoredRow, st.SQLName(), err)
	}
	return record, nil
}

// Add adds rows to the record, unless they are intended.
func (st IgnoredStore) Add(ctx context.Context, conn *pgx.Conn, info table.Info, rows table.Unsent) error {
	return st.update(ctx, conn, info, func(record *Ignored) bool {
		needed := !record.Intended && !record.Covers(rows)
		record.Unsent = record.Union(rows)
		return needed
	})
}

// Release removes the rows of release from the record, and stores its other fields. Ranges that have grown meanwhile stay.
func (st IgnoredStore) Release(ctx context.Context, conn *pgx.Conn, info table.Info, release Ignored) error {
	return st.update(ctx, conn, info, func(record *Ignored) bool {
		release.Delay = record.Delay
		record.Unsent = record.Without(release.Unsent)
		record.Released = release.Released
		record.Intended = release.Intended
		return true
	})
}

// update stores the changed record if change returns true. It begins again after a concurrent change.
func (st IgnoredStore) update(ctx context.Context, conn *pgx.Conn, info table.Info, change func(*Ignored) bool) error {
	for range maxIgnoredAttempts {
		record, err := st.Read(ctx, conn, info)
		if err != nil {
			return err
		}
		if !change(&record) {
			return nil
		}

		if replaced, err := st.replace(ctx, conn, info, record); replaced || err != nil {
			return err
		}
	}
	return ErrLocked
}

// replace stores a changed result of Read. It returns false if another process has changed the record since.
func (st IgnoredStore) replace(ctx context.Context, conn *pgx.Conn, info table.Info, record Ignored) (replaced bool, err error) {
	text, err := json.Marshal(record)
	if err != nil {
		return false, err
	}

	return st.change(ctx, conn, "write the ignored rows to", fmt.Sprintf(`/* walrelay:ignored-write */
INSERT INTO %s AS s (outbox, shard, table_oid, system_id, snapshot) SELECT $1, %d, $2::oid, system_identifier, $3::text FROM pg_control_system()%s
ON CONFLICT (outbox, shard) DO UPDATE SET table_oid = excluded.table_oid, system_id = excluded.system_id, snapshot = excluded.snapshot, updated_at = now()
WHERE s.snapshot IS NULL OR s.snapshot = $4::text`, st.SQLName(), ignoredRow, st.outbox.GuardSQL("WHERE")),
		st.outbox.Table.Name, info.TableOID, string(text), record.stored)
}
