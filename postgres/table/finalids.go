package table

import (
	"context"
	"math"
	"slices"

	"github.com/jackc/pgx/v5"

	"walrelay/postgres"
)

// finalIDs tracks the id up to which no more rows can appear, if the ids come from an ordered sequence.
//
// A lower id can commit after a higher one. However, a transaction locks the sequence before it draws an
// id, even if it has no transaction id yet, and holds that lock until its commit is visible. All ids up to
// one that has been drawn are therefore final once the transactions that held the lock at that time have ended.
type finalIDs struct {
	through   int64
	candidate int64    // becomes final when awaited have ended
	awaited   []string // virtual transaction ids
}

func noFinalIDs() finalIDs { return finalIDs{through: math.MinInt64} }

// next returns the lowest id that may still appear.
func (f *finalIDs) next() int64 {
	if f.through == math.MinInt64 || f.through == math.MaxInt64 {
		return f.through
	}
	return f.through + 1
}

// writers are the transactions that may still commit rows with ids that they have drawn.
type writers struct {
	running  []string // virtual transaction ids
	prepared bool     // one of them is a prepared transaction
}

// observe takes an id that has been drawn, and the writers that were read after it. It reports whether
// the sequence has gone back, which revokes all earlier results.
func (f *finalIDs) observe(highest int64, w writers) (rewound bool) {
	rewound = highest < f.through || f.awaited != nil && highest < f.candidate
	if rewound {
		*f = noFinalIDs()
	}

	switch {
	case w.prepared: // PREPARE TRANSACTION can change the virtual id of an awaited writer
	case len(w.running) == 0:
		f.through = highest
		f.awaited = nil
	case !slices.ContainsFunc(f.awaited, func(id string) bool { return slices.Contains(w.running, id) }):
		if f.awaited != nil {
			f.through = f.candidate
		}
		f.candidate = highest
		f.awaited = w.running
	}

	return rewound
}

// readWriters lists the transactions that write to the table or have used its sequence.
func readWriters(ctx context.Context, conn *pgx.Conn, info Info) (w writers, err error) {
	err = postgres.Query(ctx, conn, `/* walrelay:table-writers */
SELECT array_agg(virtualtransaction), coalesce(bool_or(pid IS NULL), false) FROM pg_locks
WHERE relation IN ($1, $2) AND mode = 'RowExclusiveLock' AND database = (SELECT oid FROM pg_database WHERE datname = current_database())`,
		info.TableOID, info.Layout.sequence).Scan(&w.running, &w.prepared)
	return w, err
}
