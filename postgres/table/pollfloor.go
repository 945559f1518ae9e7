package table

import (
	"context"
	"fmt"
	"math"
	"time"

	"github.com/jackc/pgx/v5"

	"walrelay/postgres"
)

const (
	// slowSearchPages is the number of pages before the first pending row from which polls use a floor.
	slowSearchPages = 200

	fullSearchInterval = 30 * time.Second // bounds the delay of a row that is made pending again
	raiseInterval      = time.Second
	raiseRows          = 10_000 // published rows after which a search is due whatever the time
)

// PollFloor is the lowest id that the polls of one connection read in a table with an index on pending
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
type PollFloor struct {
	id       int64
	slow     bool // the last full search read slowSearchPages
	missed   bool // the last search found a pending row below the floor
	final    finalIDs
	filenode uint32 // of the sequence to which id and final refer; ALTER SEQUENCE changes it

	rows         int // read since the last step
	stepped      time.Time
	searchedFull time.Time
}

// NewPollFloor returns a floor that skips nothing, or nil if polls must always read the whole table.
// With a status column or row-level security, rows become pending after their insert in normal operation.
func NewPollFloor(info Info) *PollFloor {
	l := info.Layout
	if l.sequence == 0 || !l.OrderedIDs || l.Unindexed || !info.Model.OrderedByID() || len(info.Model.pending) > 0 || info.RowSecurity {
		return nil
	}
	return &PollFloor{id: math.MinInt64, final: noFinalIDs()}
}

// Count records that a poll has read rows.
func (f *PollFloor) Count(rows int) { f.rows += rows }

// Filter returns the array parameter of AboveFloorSQL, or nil if the floor skips nothing.
func (f *PollFloor) Filter() []byte {
	if f.id == math.MinInt64 {
		return nil
	}
	return fmt.Appendf(nil, "{%d,%d}", f.id, f.filenode)
}

// Missed reports whether the last search has found a pending row that polls were skipping.
func (f *PollFloor) Missed() bool { return f.missed }

// LimitWait shortens the time until the next poll, so that it does not postpone a full search.
func (f *PollFloor) LimitWait(d time.Duration, now time.Time) time.Duration {
	if f == nil || f.id == math.MinInt64 {
		return d
	}
	return min(d, max(raiseInterval, fullSearchInterval-now.Sub(f.searchedFull))) // never 0: the search may keep failing
}

// due reports whether a step must precede the next poll, and whether it must search the whole table.
// An idle table needs none unless it is slow.
func (f *PollFloor) due(now time.Time) (step, full bool) {
	expired := now.Sub(f.searchedFull) >= fullSearchInterval
	if f.slow {
		return expired || f.rows >= raiseRows || now.Sub(f.stepped) >= raiseInterval, expired
	}
	step = f.searchedFull.IsZero() || f.rows >= raiseRows || f.rows > 0 && expired
	return step, step
}

// sequenceState describes an ordered sequence. Its filenode is 0 if the table no longer has one.
type sequenceState struct {
	filenode uint32
	last     int64
}

// observe takes the state of the sequence, and the writers that were read after it.
func (f *PollFloor) observe(s sequenceState, w writers) {
	if s.filenode != f.filenode {
		f.id = math.MinInt64
		f.final = noFinalIDs()
		f.filenode = s.filenode
	}

	if s.filenode != 0 && f.final.observe(s.last, w) {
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
func (f *PollFloor) move(s search, now time.Time) {
	if s.from == math.MinInt64 {
		f.slow = s.pages >= slowSearchPages
		f.searchedFull = now
	}
	if !f.slow {
		f.final = noFinalIDs() // the sequence is no longer observed
	}

	f.missed = s.first < f.id
	f.id = min(s.first, f.final.next())
}

// AboveFloorSQL returns the condition that column is not below the floor, whose Filter is in param. It
// skips nothing if the sequence has been restarted or altered in the statement's own snapshot.
func (info Info) AboveFloorSQL(column, param string) string {
	return fmt.Sprintf("%[1]s >= coalesce((select (%[2]s::bigint[])[1] from pg_class where oid = %[3]d::oid "+
		"and relfilenode::bigint = (%[2]s::bigint[])[2]), '%[4]d'::bigint)", column, param, info.Layout.sequence, int64(math.MinInt64))
}

// MovePollFloor updates the floor if that is due. Call it before each poll, outside a transaction.
func (o *Outbox) MovePollFloor(ctx context.Context, conn *pgx.Conn, info Info, f *PollFloor) error {
	now := time.Now()
	step, full := f.due(now)
	if !step {
		return nil
	}

	if f.slow {
		if err := o.observeSequence(ctx, conn, info, f); err != nil {
			return fmt.Errorf("list the transactions that write to %s: %w", o.Table, err)
		}
	}

	if full || f.id < f.final.next() {
		s := search{from: f.id}
		if full {
			s.from = math.MinInt64
		}

		err := o.searchPending(ctx, conn, info, &s)
		if err != nil {
			return fmt.Errorf("find the first pending row of %s: %w", o.Table, err)
		}

		if !f.slow && s.pages >= slowSearchPages {
			// Without an old snapshot, that search has marked the index entries as dead, and the next one is fast.
			err = o.searchPending(ctx, conn, info, &s)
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
func (o *Outbox) observeSequence(ctx context.Context, conn *pgx.Conn, info Info, f *PollFloor) error {
	var s sequenceState
	err := postgres.Query(ctx, conn, `/* walrelay:last-id */
SELECT coalesce(q.relfilenode, 0), coalesce(pg_sequence_last_value(q.oid), $4::bigint)
FROM (SELECT) one LEFT JOIN pg_class q ON q.oid = $3::oid AND q.oid = (
  SELECT `+orderedSequenceSQL+` FROM pg_class t JOIN pg_attribute id ON id.attrelid = t.oid AND id.attname = $2 WHERE t.oid = $1::oid)`,
		info.TableOID, o.Columns.ID, info.Layout.sequence, int64(math.MinInt64)).Scan(&s.filenode, &s.last)
	if err != nil {
		return err
	}

	w, err := readWriters(ctx, conn, info)
	if err == nil {
		f.observe(s, w)
	}

	return err
}

// searchPending completes s. PostgreSQL evaluates the select list from left to right. If it did not, or if
// track_counts is off, the search would count no pages, and polls would read the whole table.
func (o *Outbox) searchPending(ctx context.Context, conn *pgx.Conn, info Info, s *search) error {
	var before, after int64
	err := postgres.Query(ctx, conn, fmt.Sprintf(`/* walrelay:first-pending */
SELECT pg_stat_get_xact_blocks_fetched($2::oid),
       coalesce((SELECT %[1]s FROM %[2]s WHERE %[1]s >= $1::bigint AND %[3]s ORDER BY %[1]s LIMIT 1), 9223372036854775807),
       pg_stat_get_xact_blocks_fetched($2::oid)`,
		postgres.Ident(o.Columns.ID), o.Table.SQL(), o.PendingSQL(info))+o.GuardSQL("WHERE"), s.from, info.TableOID).Scan(&before, &s.first, &after)

	s.pages = after - before
	return err
}
