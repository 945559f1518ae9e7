package state

import (
	"cmp"
	"context"
	"errors"
	"fmt"

	"github.com/jackc/pglogrepl"
	"github.com/jackc/pgx/v5"

	"walrelay/postgres"
	"walrelay/postgres/searchpath"
)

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
func (t Table) atAddressSQL(ctid, condition string) string {
	return fmt.Sprintf("ctid = (SELECT ctid FROM %s WHERE ctid = %s::tid AND (%s) IS TRUE FOR UPDATE SKIP LOCKED)", t.SQLName(), ctid, condition)
}

// write returns the row's new until_lsn, or ErrLocked if nothing was written.
func (t Table) write(ctx context.Context, conn *pgx.Conn, w rowWrite, args ...any) (until pglogrepl.LSN, err error) {
	addresses := conn.PgConn().CustomData()
	key := fmt.Sprintf("walrelay:address %s %s %d", t.SQLName(), t.Name(), w.kind)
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
