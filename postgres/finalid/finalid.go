// Package finalid determines which row ids can no longer be committed. Users may not rely on this package.
package finalid

import (
	"context"
	"math"
	"slices"

	"github.com/jackc/pgx/v5"

	"walrelay/postgres"
)

// Tracker tracks the id up to which no more rows can appear, if the ids come from an ordered sequence.
//
// A lower id can commit after a higher one. However, a transaction locks the sequence before it draws an
// id, even if it has no transaction id yet, and holds that lock until its commit is visible. All ids up to
// one that has been drawn are therefore final once the transactions that held the lock at that time have ended.
type Tracker struct {
	Through   int64    // the highest final id
	candidate int64    // becomes final when awaited have ended
	awaited   []string // virtual transaction ids
}

// NewTracker returns a tracker for which no id is final.
func NewTracker() Tracker { return Tracker{Through: math.MinInt64} }

// Next returns the lowest id that may still appear.
func (t *Tracker) Next() int64 {
	if t.Through == math.MinInt64 || t.Through == math.MaxInt64 {
		return t.Through
	}
	return t.Through + 1
}

// Writers are the transactions that may still commit rows with ids that they have drawn.
type Writers struct {
	Running  []string // virtual transaction ids
	Prepared bool     // one of them is a prepared transaction
}

// Observe takes an id that has been drawn, and the writers that were read after it. It reports whether
// the sequence has gone back, which revokes all earlier results.
func (t *Tracker) Observe(highest int64, w Writers) (rewound bool) {
	rewound = highest < t.Through || t.awaited != nil && highest < t.candidate
	if rewound {
		*t = NewTracker()
	}

	switch {
	case w.Prepared: // PREPARE TRANSACTION can change the virtual id of an awaited writer
	case len(w.Running) == 0:
		t.Through = highest
		t.awaited = nil
	case !slices.ContainsFunc(t.awaited, func(id string) bool { return slices.Contains(w.Running, id) }):
		if t.awaited != nil {
			t.Through = t.candidate
		}
		t.candidate = highest
		t.awaited = w.Running
	}

	return rewound
}

// ReadWriters lists the transactions that write to the table or have used its sequence.
func ReadWriters(ctx context.Context, conn *pgx.Conn, table, sequence uint32) (w Writers, err error) {
	err = postgres.Query(ctx, conn, `/* walrelay:table-writers */
SELECT array_agg(virtualtransaction), coalesce(bool_or(pid IS NULL), false) FROM pg_locks
WHERE relation IN ($1, $2) AND mode = 'RowExclusiveLock' AND database = (SELECT oid FROM pg_database WHERE datname = current_database())`,
		table, sequence).Scan(&w.Running, &w.Prepared)
	return w, err
}
