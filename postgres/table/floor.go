package table

import (
	"context"
	"fmt"
	"math"

	"github.com/jackc/pgx/v5"

	"walrelay/postgres"
	"walrelay/postgres/finalid"
)

// Floor is an id below which a table with the HOT layout has no pending row, so that searches can
// skip the published ones. Only the goroutine that runs sessions uses it.
type Floor struct {
	valid string // the epoch and condition for which the other fields hold
	id    int64

	final   finalid.Tracker
	highest int64 // the highest visible id, up to the sequence's last value
	checked int64 // where RecheckFloor continues
}

// recheckIDs is the number of ids that one call of RecheckFloor reads.
const recheckIDs = 10_000

// Floor returns the floor of the table, which starts at the lowest possible id.
func (o *Outbox) Floor(info Info) *Floor {
	if valid := info.Layout.epoch + o.PendingSQL(info); o.floor.valid != valid {
		*o.floor = Floor{valid: valid, id: math.MinInt64, final: finalid.NewTracker(), checked: math.MinInt64}
	}
	return o.floor
}

// ID returns the lowest id that may be pending.
func (f *Floor) ID() int64 { return f.id }

// Ceiling returns the id that is span above the floor, or math.MaxInt64 if no row is known past it.
func (f *Floor) Ceiling(span uint64) int64 {
	if f.highest <= f.id || uint64(f.highest-f.id) <= span {
		return math.MaxInt64
	}
	return f.id + int64(span)
}

// PendingAboveFloorSQL is like PendingSQL, but skips the rows that RaiseFloor has passed.
func (o *Outbox) PendingAboveFloorSQL(info Info) string {
	if !info.Layout.HOT {
		return o.PendingSQL(info)
	}
	return fmt.Sprintf("%s AND %s >= %d", o.PendingSQL(info), postgres.Ident(o.Columns.ID), o.Floor(info).id)
}

// RaiseFloor moves the floor to the first row that is pending or not final. The first call reads
// all earlier rows, in ranges, and calls keepAlive between two. It ignores other layouts.
func (o *Outbox) RaiseFloor(ctx context.Context, conn *pgx.Conn, info Info, keepAlive func(context.Context) error) error {
	if !info.Layout.HOT {
		return nil
	}

	f := o.Floor(info)
	if err := o.observeWriters(ctx, conn, info, f); err != nil {
		return err
	}

	for f.id < f.final.Through {
		next, pending, err := o.skipPublished(ctx, conn, info, f.id, RangeRows)
		if err != nil {
			return err
		}

		f.id = min(next, f.final.Through)
		if pending || f.id == f.final.Through {
			break
		}

		if err := keepAlive(ctx); err != nil {
			return err
		}
	}

	return nil
}

// RecheckFloor searches the next range of ids below the floor for a pending row, such as one that was reset or inserted
// with an old id. If it finds one, it resets the floor to the lowest id, so that all such rows are published in id order.
func (o *Outbox) RecheckFloor(ctx context.Context, conn *pgx.Conn, info Info) error {
	f := o.Floor(info)
	next, pending, err := o.skipPublished(ctx, conn, info, f.checked, recheckIDs)
	switch {
	case err != nil:
	case next >= f.id:
		f.checked = math.MinInt64
	case pending:
		f.id = math.MinInt64
	default:
		f.checked = next
	}
	return err
}

// observeWriters advances f.final. It must read the highest id before the locks.
func (o *Outbox) observeWriters(ctx context.Context, conn *pgx.Conn, info Info, f *Floor) error {
	err := postgres.Query(ctx, conn, fmt.Sprintf(`/* walrelay:highest-id */
SELECT least(coalesce(max(%s), $3::bigint), coalesce(pg_sequence_last_value(pg_get_serial_sequence($1, $2)::regclass), $3::bigint)) FROM %s`,
		postgres.Ident(o.Columns.ID), o.Table.SQL())+o.GuardSQL("WHERE"), o.Table.SQL(), o.Columns.ID, int64(math.MinInt64)).Scan(&f.highest)
	if err != nil {
		return fmt.Errorf("list the transactions that write to %s: %w", o.Table, err)
	}

	w, err := finalid.ReadWriters(ctx, conn, info.TableOID, info.Layout.Sequence)
	if err != nil {
		return fmt.Errorf("list the transactions that write to %s: %w", o.Table, err)
	}
	if f.final.Observe(f.highest, w) {
		f.id = math.MinInt64
	}

	return nil
}

// skipPublished reads span ids, starting at the first row at or after from. It returns the first
// pending id, or else the id at which to continue, which is math.MaxInt64 if no row follows. The end
// of the range only bounds the work of one statement.
func (o *Outbox) skipPublished(ctx context.Context, conn *pgx.Conn, info Info, from, span int64) (next int64, pending bool, err error) {
	var first *int64
	err = postgres.Prepared(ctx, conn, fmt.Sprintf(`/* walrelay:floor */
SELECT (SELECT %[1]s FROM %[2]s WHERE %[1]s >= $1::bigint AND %[1]s < walrelay_range.next AND %[3]s ORDER BY %[1]s LIMIT 1), next
FROM (SELECT least(min(%[1]s)::numeric + $2::bigint, 9223372036854775807)::bigint FROM %[2]s WHERE %[1]s >= $1::bigint) walrelay_range (next)`,
		postgres.Ident(o.Columns.ID), o.Table.SQL(), o.PendingSQL(info))+o.GuardSQL("WHERE"), from, span).Scan(&first, &next)
	if err != nil {
		return 0, false, fmt.Errorf("find the first pending row of %s: %w", o.Table, err)
	}
	if first != nil {
		return *first, true, nil
	}
	return next, false, nil
}
