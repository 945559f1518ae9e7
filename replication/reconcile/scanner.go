package reconcile

import (
	"context"
	"fmt"
	"strings"
	"time"

	"github.com/jackc/pglogrepl"
	"github.com/jackc/pgx/v5"

	"walrelay/internal/timing"
	"walrelay/postgres"
	"walrelay/postgres/table"
)

// scanner reads the ids of pending rows.
type scanner struct {
	Options
	position *position
	once     bool // it makes a single, complete pass
}

// position is the progress of a scanner through a table that has no index on pending rows.
//
// A round normally samples the newest rows and one range of ids. Publishing a missed row from a
// sample could put it before an older one of its key, so such a row only triggers a full pass.
type position struct {
	table    uint32 // OID
	timedOut bool   // an index exists, but a scan through it hit the statement timeout
	rows     int    // size of the next range
	sampled  string // the idRange bound after which the next sample starts
	fullPass bool
	passed   string // the bound after which the next full pass starts
}

// rangeSettings apply to the connection of an incremental scan. A range that takes longer than the
// timeout is retried with fewer rows.
const rangeSettings = "SET enable_seqscan = off; SET jit = off; SET statement_timeout = 5000"

// scan returns ids of pending rows. If complete is true, they are the first ones of the whole
// table, in polling order.
func (s *scanner) scan(ctx context.Context, conn *pgx.Conn) (ids []string, complete bool, err error) {
	p := s.position
	if !s.Info.Layout.Unindexed && !p.timedOut {
		ids, err = s.Outbox.FirstIDs(ctx, conn, s.Info, s.Outbox.PendingSQL(s.Info), sweepRows)
		p.timedOut = s.Info.Layout.OrderedIDs && tooSlow(err)
		return ids, true, err
	}

	if _, err := postgres.QuerySimple(ctx, conn.PgConn(), rangeSettings); err != nil {
		return nil, false, err
	}

	if p.fullPass || s.once {
		ids, err = s.scanAll(ctx, conn)
		return ids, true, err
	}

	ids, r, err := s.scanRange(ctx, conn, p.sampled)
	if err != nil {
		return nil, false, err
	}

	p.sampled = r.through
	complete = r == idRange{}
	if len(ids) == 0 && !complete && s.Info.Layout.Unindexed && s.Info.Model.HasIntegerID() {
		ids, err = s.Outbox.FirstIDs(ctx, conn, s.Info, s.Outbox.BacklogSQL(s.Info), sweepRows)
	}

	return ids, complete, err
}

// scanAll reads ranges until it has the first sweepRows pending ids. It is idle half of the time.
func (s *scanner) scanAll(ctx context.Context, conn *pgx.Conn) (first []string, err error) {
	p := s.position
	for after := p.passed; ; {
		began := time.Now()
		ids, r, err := s.scanRange(ctx, conn, after)
		if err != nil {
			return nil, err
		}

		first = append(first, ids...)
		if len(ids) > 0 && !s.Info.Model.OrderedByID() {
			first, err = StillPending(ctx, conn, s.Outbox, s.Info, first) // sorts them
			if err != nil {
				return nil, err
			}
		}

		first = first[:min(len(first), sweepRows)]
		if len(first) == 0 {
			p.passed = r.through
		}

		after = r.through
		if after == "" || len(first) == sweepRows && s.Info.Model.OrderedByID() {
			return first, nil
		}

		if err := timing.Sleep(ctx, time.Since(began)); err != nil {
			return nil, err
		}
	}
}

// scanRange returns the first pending ids of the range that follows a bound.
func (s *scanner) scanRange(ctx context.Context, conn *pgx.Conn, after string) (ids []string, r idRange, err error) {
	p := s.position
	for {
		r, err = nextRange(ctx, conn, s.Outbox, after, p.rows)
		if err == nil {
			ids, err = s.Outbox.FirstIDs(ctx, conn, s.Info, s.Outbox.PendingSQL(s.Info)+" AND "+rangeSQL(s.Outbox, r), sweepRows)
		}
		if !tooSlow(err) || p.rows == 1 {
			p.rows = min(2*p.rows, table.RangeRows)
			return ids, r, err
		}
		p.rows = max(1, p.rows/10)
	}
}

// awaitFence writes a message to the WAL and waits until the stream is settled up to it.
func (s *scanner) awaitFence(ctx context.Context, conn *pgx.Conn) (err error) {
	limited, done := postgres.WithTimeout(ctx)
	defer done()

	var fence pglogrepl.LSN
	if err := conn.QueryRow(limited, fenceSQL).Scan(&fence); err != nil {
		return fmt.Errorf("write a fence message to the WAL: %w", err)
	}

	for err == nil && s.Tracker.Confirmable() < fence {
		err = timing.Sleep(ctx, fenceInterval)
	}
	return err
}

// fenceSQL writes a logical message and returns its LSN. On Aurora the result of
// pg_logical_emit_message may not be comparable with stream LSNs, so it is used only if it lies
// between the insert positions before and after the call.
const fenceSQL = `/* walrelay:fence */
SELECT CASE WHEN message BETWEEN before AND after THEN message ELSE after END::text
FROM (SELECT pg_current_wal_insert_lsn() AS before, pg_logical_emit_message(true, 'walrelay', 'sweep') AS message, ` +
	`pg_current_wal_insert_lsn() AS after OFFSET 0) f`

// tooSlow reports whether a statement timed out for a reason other than a lock.
func tooSlow(err error) bool { return postgres.IsTimeout(err) && !postgres.IsLockTimeout(err) }

// idRange is an interval of row ids. Its bounds are SQL literals; an empty one means unbounded.
type idRange struct{ after, through string }

// rangeSQL returns the SQL condition that a row is in the range.
func rangeSQL(o *table.Outbox, r idRange) string {
	id := postgres.Ident(o.Columns.ID)
	sql := "true"
	if r.after != "" {
		sql += " AND " + id + " > " + r.after
	}
	if r.through != "" {
		sql += " AND " + id + " <= " + r.through
	}
	return sql
}

// nextRange returns the range of that many rows after a bound. It requires Layout.OrderedIDs.
func nextRange(ctx context.Context, conn *pgx.Conn, o *table.Outbox, after string, rows int) (idRange, error) {
	r := idRange{after: after}
	last, err := postgres.QuerySimple(ctx, conn.PgConn(),
		fmt.Sprintf("/* walrelay:range */ SELECT %[1]s FROM %[2]s WHERE %[3]s ORDER BY %[1]s OFFSET %[4]d LIMIT 1",
			postgres.Ident(o.Columns.ID), o.Table.SQL(), rangeSQL(o, r), rows-1))
	if len(last) > 0 {
		r.through = postgres.Literal(last[0][0])
	}
	return r, err
}

// StillPending returns those of the ids whose rows are pending, in polling order.
func StillPending(ctx context.Context, conn *pgx.Conn, o *table.Outbox, info table.Info, ids []string) ([]string, error) {
	if len(ids) == 0 {
		return nil, nil
	}

	id := "l." + postgres.Ident(o.Columns.ID)
	rows := postgres.Prepared(ctx, conn, fmt.Sprintf("/* walrelay:suspects */ SELECT %s::text FROM %s l WHERE %s AND %s ORDER BY %s",
		id, o.Table.SQL(), info.Model.IDInSQL(id, "$1::text[]::"+info.Model.IDArrayType()), o.PendingSQL(info), strings.Join(info.Model.Order, ", ")), ids)
	return postgres.Collect(rows, pgx.RowTo[string])
}
