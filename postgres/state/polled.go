package state

import (
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/base64"
	"fmt"
	"slices"

	"github.com/jackc/pglogrepl"
	"github.com/jackc/pgx/v5"

	"walrelay/checkpoint"
	"walrelay/postgres"
	"walrelay/postgres/table"
)

const polledRowBytes = 4096 // a row of this size is not extended

// rowDigest is 96 bits of the SHA-256 of a row's keys, in base64.
type rowDigest [16]byte

func digestOf(row checkpoint.Row) (d rowDigest) {
	id, secondary := row.Keys()
	sum := sha256.Sum256([]byte(id + "\x00" + secondary))
	base64.StdEncoding.Encode(d[:], sum[:12])
	return d
}

func (d rowDigest) compare(other rowDigest) int { return bytes.Compare(d[:], other[:]) }

// PolledSet is a set of rows that were passed to PolledStore.Add.
type PolledSet struct {
	sorted []rowDigest
	from   pglogrepl.LSN // see LastLeader.StoredFrom
}

// Covers reports whether the set has every polled row of the commit. A nil set covers none.
func (s *PolledSet) Covers(commit pglogrepl.LSN) bool {
	return s != nil && s.from != 0 && commit >= s.from
}

// Contains reports whether the row is in the set.
func (s *PolledSet) Contains(row checkpoint.Row) bool {
	_, found := slices.BinarySearchFunc(s.sorted, digestOf(row), rowDigest.compare)
	return found
}

// PolledStore lists outbox rows that were published from the table while the slot also held them. Each of its rows has
// concatenated rowDigests. until_lsn is after their commits, and the row is reused once the stream has passed it.
type PolledStore struct{ store }

// PolledOf returns the PolledStore of an outbox.
func PolledOf(o *table.Outbox) PolledStore { return PolledStore{store{o}} }

// Add records that the rows are on Kafka. It may overwrite rows that committed before
// delivered. It returns false if the list is full, which takes at least 65,536 rows.
func (st PolledStore) Add(ctx context.Context, conn *pgx.Conn, tableOID uint32, rows []checkpoint.Row, delivered pglogrepl.LSN) (added bool, err error) {
	var text []byte
	for _, row := range rows {
		d := digestOf(row)
		text = append(text, d[:]...)
	}

	return st.change(ctx, conn, "write the polled rows to", fmt.Sprintf(`/* walrelay:polled-write */
WITH free AS MATERIALIZED (
  SELECT s.shard FROM %[1]s s, pg_control_system() c WHERE s.outbox = $1 AND s.shard BETWEEN %[2]d AND %[3]d
    AND (s.until_lsn <= $4 OR s.system_id <> c.system_identifier OR coalesce(octet_length(s.snapshot), 0) < %[4]d)
  ORDER BY s.shard LIMIT 1 FOR UPDATE OF s SKIP LOCKED)
INSERT INTO %[1]s AS s (outbox, shard, table_oid, system_id, snapshot, until_lsn)
SELECT $1, n.shard, $2::oid, system_identifier, $3::text, %[5]s FROM pg_control_system(),
  (SELECT coalesce((SELECT shard FROM free), max(shard) + 1, %[2]d) FROM %[1]s WHERE outbox = $1 AND shard BETWEEN %[2]d AND %[3]d) n (shard)
WHERE n.shard <= %[3]d%[6]s
ON CONFLICT (outbox, shard) DO UPDATE SET table_oid = excluded.table_oid, system_id = excluded.system_id, until_lsn = excluded.until_lsn,
  snapshot = concat(CASE WHEN s.until_lsn > $4 AND s.system_id = excluded.system_id THEN s.snapshot END, excluded.snapshot), updated_at = now()`,
		st.SQLName(), firstPolledRow, lastPolledRow, polledRowBytes, postgres.InsertLSNSQL, st.outbox.GuardSQL("AND")),
		st.Name(), tableOID, string(text), delivered)
}

// Read returns the polled rows that may have committed at or after from.
func (st PolledStore) Read(ctx context.Context, conn *pgx.Conn, from pglogrepl.LSN) (*PolledSet, error) {
	last, err := LastLeaderOf(st.outbox).Read(ctx, conn)
	if err != nil {
		return nil, err
	}

	rows, _ := conn.Query(ctx, fmt.Sprintf(`/* walrelay:polled-read */
SELECT s.snapshot FROM %s s, pg_control_system() c
WHERE s.outbox = $1 AND s.shard BETWEEN %d AND %d AND s.until_lsn > $2 AND s.system_id = c.system_identifier`,
		st.SQLName(), firstPolledRow, lastPolledRow)+st.outbox.GuardSQL("AND"), st.Name(), from)

	set := PolledSet{from: last.StoredFrom}
	var text []byte
	_, err = pgx.ForEachRow(rows, []any{&text}, func() error {
		for size := len(rowDigest{}); len(text) >= size; text = text[size:] {
			set.sorted = append(set.sorted, rowDigest(text))
		}
		return nil
	})
	if err != nil {
		return nil, fmt.Errorf("read the polled rows from %s: %w", st.SQLName(), err)
	}

	slices.SortFunc(set.sorted, rowDigest.compare)
	return &set, nil
}
