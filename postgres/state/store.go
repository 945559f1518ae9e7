package state

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"

	"github.com/jackc/pglogrepl"
	"github.com/jackc/pgx/v5"

	"walrelay/postgres"
	"walrelay/postgres/searchpath"
	"walrelay/postgres/shard"
	"walrelay/postgres/table"
)

// ErrLocked reports that another transaction has locked walrelay_state.
var ErrLocked = errors.New("another transaction has locked walrelay_state")

// store is what all stores share: the names that locate the rows of an outbox, and the common ways to read and write one.
type store struct{ outbox *table.Outbox }

// SQLName returns the quoted name of walrelay_state in the schema of the outbox.
func (st store) SQLName() string {
	return pgx.Identifier{st.outbox.Table.Schema, table.StateTableName}.Sanitize()
}

// Name returns the value of walrelay_state.outbox. Each shard has rows of its own.
func (st store) Name() string { return st.outbox.Table.Name + st.outbox.Shard.Suffix("/") }

// sameShardSQL returns the condition that row s belongs to this shard, of whichever table.
func (st store) sameShardSQL() string {
	return "coalesce(substring(s.outbox from '/[0-9]+of[0-9]+$'), '') = " + postgres.Literal(st.outbox.Shard.Suffix("/"))
}

// names returns the Name of each of count shards.
func (st store) names(count int) (names []string) {
	for _, id := range shard.All(count) {
		names = append(names, For(st.outbox.ForShard(id)).Name())
	}
	return names
}

// isAbsent reports whether a read has found no row, or no walrelay_state that the role may read.
func isAbsent(err error) bool { return errors.Is(err, pgx.ErrNoRows) || postgres.IsUnreadable(err) }

// readText returns the text of a row, or "" if it has none. tag names the statement.
func (st store) readText(ctx context.Context, conn *pgx.Conn, tag string, kind rowKind) (text string, err error) {
	sql := fmt.Sprintf("/* walrelay:%s */ SELECT coalesce(max(snapshot), '') FROM %s WHERE outbox = $1 AND shard = %d", tag, st.SQLName(), kind)
	err = postgres.Query(ctx, conn, sql, st.Name()).Scan(&text)
	return text, err
}

// change runs an INSERT or UPDATE, and reports whether it has written a row. In an error, action precedes the table's name.
func (st store) change(ctx context.Context, conn *pgx.Conn, action, sql string, args ...any) (written bool, err error) {
	tag, err := postgres.Write(ctx, conn, sql, args...)
	if err != nil {
		return false, fmt.Errorf("%s %s: %w", action, st.SQLName(), err)
	}
	return tag.RowsAffected() > 0, nil
}

// writeJSON is writeRow for a record that is stored as JSON.
func (st store) writeJSON(ctx context.Context, conn *pgx.Conn, info table.Info, kind rowKind, record any) error {
	text, err := json.Marshal(record)
	if err != nil {
		return err
	}
	_, err = st.writeRow(ctx, conn, info, kind, string(text), 0)
	return err
}

// recordWALBytes estimates the WAL of one write of a SlotRecord, excluding the outbox name and the
// encoded text: the row lock, update and commit, and the running-transactions record that the
// background writer adds after any activity.
const recordWALBytes = 304

// writeRow upserts a row unless it is locked, and returns its until_lsn: lsn plus the WAL of the write. It never
// lowers until_lsn within a cluster, because a former leader's statement may arrive late.
func (st store) writeRow(ctx context.Context, conn *pgx.Conn, info table.Info, kind rowKind, text string, lsn pglogrepl.LSN) (limit pglogrepl.LSN, err error) {
	until := fmt.Sprintf("$5::pg_lsn + (%d + octet_length($1::text || $4::text))", recordWALBytes)
	w := rowWrite{tag: "slot-write", kind: kind, byKey: fmt.Sprintf(`
WITH locked AS MATERIALIZED (SELECT FROM %[1]s WHERE outbox = $1 AND shard = $2%[3]s FOR UPDATE SKIP LOCKED)
INSERT INTO %[1]s AS s (outbox, shard, table_oid, system_id, snapshot, until_lsn)
SELECT $1, $2, $3::oid, system_identifier, $4::text, %[2]s FROM pg_control_system()
WHERE EXISTS (SELECT FROM locked) OR NOT EXISTS (SELECT FROM %[1]s WHERE outbox = $1 AND shard = $2)
ON CONFLICT (outbox, shard) DO UPDATE SET table_oid = excluded.table_oid, system_id = excluded.system_id, snapshot = excluded.snapshot,
  until_lsn = greatest(excluded.until_lsn, CASE WHEN s.system_id = excluded.system_id THEN s.until_lsn END), updated_at = now()`,
		st.SQLName(), until, st.outbox.GuardSQL("AND"))}

	if kind == recordRow { // the other rows seldom change
		const same = "outbox = $1 AND shard = $2 AND system_id = (SELECT system_identifier FROM pg_control_system())"
		w.byAddress = fmt.Sprintf(`
UPDATE %s SET table_oid = $3::oid, snapshot = $4::text, until_lsn = greatest(%s, until_lsn), updated_at = now()
WHERE %s%s`, st.SQLName(), until, st.atAddressSQL("$6", same), st.outbox.GuardSQL("AND"))
	}

	limit, err = st.writeUnlessLocked(ctx, conn, w, st.Name(), int32(kind), info.TableOID, text, lsn)
	if err != nil {
		return 0, fmt.Errorf("write the slot record to %s: %w", st.SQLName(), err)
	}

	return limit, nil
}

// A stream writes its progress and the slot's record continuously. While an old snapshot is open, PostgreSQL
// keeps every version of those rows, and a lookup by primary key visits them all. Each connection therefore
// remembers the ctid of the version that it wrote last, and tries that address first.

// rowWrite is a write of one row. Both statements lack the RETURNING clause, and write nothing if the row is locked.
type rowWrite struct {
	tag       string
	kind      rowKind
	byKey     string
	byAddress string // optional; has the ctid as an additional parameter
}

// atAddressSQL returns a condition that locks and selects the row at a ctid, if it meets another condition. The
// address may be outdated, and may even belong to another row by now. IS TRUE keeps the planner off the index.
// The other condition alone decides which row is selected, so the ctid affects only the speed.
func (st store) atAddressSQL(ctid, condition string) string {
	return fmt.Sprintf("ctid = (SELECT ctid FROM %s WHERE ctid = %s::tid AND (%s) IS TRUE FOR UPDATE SKIP LOCKED)", st.SQLName(), ctid, condition)
}

// writeUnlessLocked returns the row's new until_lsn, or ErrLocked if nothing was written.
func (st store) writeUnlessLocked(ctx context.Context, conn *pgx.Conn, w rowWrite, args ...any) (until pglogrepl.LSN, err error) {
	addresses := conn.PgConn().CustomData()
	key := fmt.Sprintf("walrelay:address %s %s %d", st.SQLName(), st.Name(), w.kind)
	address, known := addresses[key].(string)
	delete(addresses, key)

	run := func(change string, args []any) error {
		sql := "/* walrelay:" + w.tag + " */ WITH written AS (" + change + " RETURNING until_lsn, ctid::text AS address) SELECT * FROM written"
		err := postgres.Query(ctx, conn, searchpath.WithUserPath(sql), args...).Scan(&until, &address)
		if err != nil && !errors.Is(err, pgx.ErrNoRows) {
			return err
		}
		return cmp.Or(searchpath.Repin(ctx, conn.PgConn()), err)
	}

	if known {
		err = run(w.byAddress, append(args, address))
	}
	if !known || errors.Is(err, pgx.ErrNoRows) {
		err = run(w.byKey, args)
	}

	switch {
	case errors.Is(err, pgx.ErrNoRows), postgres.IsLockTimeout(err):
		return 0, ErrLocked
	case err == nil && w.byAddress != "":
		addresses[key] = address
	}

	return until, err
}
