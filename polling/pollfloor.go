package polling

import (
	"context"
	"fmt"
	"math"
	"time"

	"github.com/jackc/pgx/v5"

	"walrelay/postgres"
	"walrelay/postgres/finalid"
	"walrelay/postgres/table"
)

const (
	// slowSearchPages is the number of pages before the first pending row from which polls use a floor.
	slowSearchPages = 200

	fullSearchInterval = 30 * time.Second // bounds the delay of a row that is made pending again
	raiseInterval      = time.Second
	raiseRows          = 10_000 // published rows after which a search is due whatever the time
)

// pollFloor is the lowest id that the polls of one connection read in a table with an index on pending
// rows. An old snapshot keeps the index entries of published rows alive, and each poll would visit them all.
//
// The invariant is that a row below the floor is pending only if it was made pending again, if its
// transaction did not draw its id from the sequence, or if setval has moved the sequence back. The floor is the
// lower of two ids: one below which all ids were final, and the first that was pending in a later snapshot. A row
// that is locked, deferred or not yet committed thus stays above it, and is read before the later rows of its key.
//
// The floor is used only while a search of the whole table is slow, and that search is repeated to find
// the rows that the invariant excepts. It ends with its connection, and so with any crash or failover.
// The handover to streaming does not use it.
type pollFloor struct {
	id       int64
	slow     bool // the last full search read slowSearchPages
	missed   bool // the last search found a pending row below the floor
	final    finalid.Tracker
	filenode uint32 // of the sequence to which id and final refer; ALTER SEQUENCE changes it

	rows         int // read by polls since the last step
	stepped      time.Time
	searchedFull time.Time
}

// newPollFloor returns a floor that skips nothing, or nil if polls must always read the whole table.
func newPollFloor(info table.Info) *pollFloor {
	if !info.AllowsPollFloor() {
		return nil
	}
	return &pollFloor{id: math.MinInt64, final: finalid.NewTracker()}
}

// filter returns the array parameter of aboveFloorSQL, or nil if the floor skips nothing.
func (f *pollFloor) filter() []byte {
	if f.id == math.MinInt64 {
		return nil
	}
	return fmt.Appendf(nil, "{%d,%d}", f.id, f.filenode)
}

// limitWait shortens the time until the next poll, so that it does not postpone a full search.
func (f *pollFloor) limitWait(d time.Duration, now time.Time) time.Duration {
	if f == nil || f.id == math.MinInt64 {
		return d
	}
	return min(d, max(raiseInterval, fullSearchInterval-now.Sub(f.searchedFull))) // never 0: the search may keep failing
}

// due reports whether a step must precede the next poll, and whether it must search the whole table.
// An idle table needs none unless it is slow.
func (f *pollFloor) due(now time.Time) (step, full bool) {
	expired := now.Sub(f.searchedFull) >= fullSearchInterval
	if f.slow {
		return expired || f.rows >= raiseRows || now.Sub(f.stepped) >= raiseInterval, expired
	}
	step = f.searchedFull.IsZero() || f.rows >= raiseRows || f.rows > 0 && expired
	return step, step
}

// observe takes the state of the sequence, and the writers that were read after it.
func (f *pollFloor) observe(s table.SequenceState, w finalid.Writers) {
	if s.Filenode != f.filenode {
		f.id = math.MinInt64
		f.final = finalid.NewTracker()
		f.filenode = s.Filenode
	}

	if s.Filenode != 0 && f.final.Observe(s.Last, w) {
		f.id = math.MinInt64
	}
}

// search is the result of looking for the first pending row.
type search struct {
	from  int64
	first int64 // math.MaxInt64 if there is none
	pages int64
}

// move takes a search that began at now, after the last call of observe.
func (f *pollFloor) move(s search, now time.Time) {
	if s.from == math.MinInt64 {
		f.slow = s.pages >= slowSearchPages
		f.searchedFull = now
	}
	if !f.slow {
		f.final = finalid.NewTracker() // the sequence is no longer observed
	}

	f.missed = s.first < f.id
	f.id = min(s.first, f.final.Next())
}

// aboveFloorSQL returns the condition that column is not below the floor, whose filter is in param. It
// skips nothing if the sequence has been restarted or altered in the statement's own snapshot.
func aboveFloorSQL(info table.Info, column, param string) string {
	return fmt.Sprintf("%[1]s >= coalesce((select (%[2]s::bigint[])[1] from pg_class where oid = %[3]d::oid "+
		"and relfilenode::bigint = (%[2]s::bigint[])[2]), '%[4]d'::bigint)", column, param, info.Layout.Sequence, int64(math.MinInt64))
}

// movePollFloor updates the floor if that is due. Call it before each poll, outside a transaction.
func movePollFloor(ctx context.Context, conn *pgx.Conn, o *table.Outbox, info table.Info, f *pollFloor) error {
	now := time.Now()
	step, full := f.due(now)
	if !step {
		return nil
	}

	if f.slow {
		if err := observeSequence(ctx, conn, o, info, f); err != nil {
			return fmt.Errorf("list the transactions that write to %s: %w", o.Table, err)
		}
	}

	if full || f.id < f.final.Next() {
		s := search{from: f.id}
		if full {
			s.from = math.MinInt64
		}

		err := searchPending(ctx, conn, o, info, &s)
		if err != nil {
			return fmt.Errorf("find the first pending row of %s: %w", o.Table, err)
		}

		if !f.slow && s.pages >= slowSearchPages {
			// Without an old snapshot, that search has marked the index entries as dead, and the next one is fast.
			err = searchPending(ctx, conn, o, info, &s)
			if err != nil {
				return fmt.Errorf("find the first pending row of %s: %w", o.Table, err)
			}
		}

		f.move(s, now)
	}

	f.rows = 0
	f.stepped = now
	return nil
}

// observeSequence must read the sequence before the locks. It does not use the highest id of the table,
// because finding that would visit all the rows that RELAY_AFTER_PUBLISH=delete has removed.
func observeSequence(ctx context.Context, conn *pgx.Conn, o *table.Outbox, info table.Info, f *pollFloor) error {
	s, err := o.ReadSequence(ctx, conn, info)
	if err != nil {
		return err
	}

	w, err := finalid.ReadWriters(ctx, conn, info.TableOID, info.Layout.Sequence)
	if err == nil {
		f.observe(s, w)
	}

	return err
}

// searchPending completes s. PostgreSQL evaluates the select list from left to right. If it did not, or if
// track_counts is off, the search would count no pages, and polls would read the whole table.
func searchPending(ctx context.Context, conn *pgx.Conn, o *table.Outbox, info table.Info, s *search) error {
	var before, after int64
	err := postgres.Query(ctx, conn, fmt.Sprintf(`/* walrelay:first-pending */
SELECT pg_stat_get_xact_blocks_fetched($2::oid),
       coalesce((SELECT %[1]s FROM %[2]s WHERE %[1]s >= $1::bigint AND %[3]s ORDER BY %[1]s LIMIT 1), 9223372036854775807),
       pg_stat_get_xact_blocks_fetched($2::oid)`,
		postgres.Ident(o.Columns.ID), o.Table.SQL(), o.PendingSQL(info))+o.GuardSQL("WHERE"), s.from, info.TableOID).Scan(&before, &s.first, &after)

	s.pages = after - before
	return err
}
