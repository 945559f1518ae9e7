package failedevents

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync/atomic"

	"github.com/jackc/pgerrcode"
	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"walrelay/postgres"
	"walrelay/postgres/searchpath"
)

// claimsPerStatement keeps each statement far below the statement timeout.
const claimsPerStatement = 2000

// discard claims events without handling them, so that the consumer also skips a redelivery. It returns the row ids
// of those that were still unhandled, and counts its progress in done.
//
// It uses one transaction. Otherwise the consumer could handle a selected event as soon as its predecessor is gone.
func (s store) discard(ctx context.Context, events []*event, done *atomic.Int64) (map[int64]bool, error) {
	discarded := make(map[int64]bool, len(events))
	err := pgx.BeginFunc(ctx, s.conn, func(tx pgx.Tx) error {
		// A claim waits while the consumer retries that event. The statement timeout still applies.
		if _, err := postgres.Exec(ctx, s.conn, "set local lock_timeout = 0"); err != nil {
			return err
		}

		for chunk := range slices.Chunk(events, claimsPerStatement) {
			rows, err := s.claimOrDelete(ctx, tx, chunk)
			if err != nil {
				return err
			}

			for _, row := range rows {
				discarded[row] = true
			}
			done.Add(int64(len(chunk)))
		}

		_, err := postgres.Exec(ctx, s.conn, "select "+searchpath.SetUserSQL) // for the deferred triggers of an existing table
		return err
	})
	if postgres.HasCode(err, pgerrcode.QueryCanceled, pgerrcode.DeadlockDetected) {
		return nil, fmt.Errorf("nothing was discarded, probably because the consumer is retrying one of the events: try again, or stop it first: %w", err)
	}
	return discarded, err
}

// claimOrDelete claims the events, and deletes those that cannot be claimed, which it finds by bisection.
func (s store) claimOrDelete(ctx context.Context, tx pgx.Tx, events []*event) (discarded []int64, err error) {
	rows := make([]int64, len(events))
	for i, e := range events {
		rows[i] = e.Row
	}

	// Without a topic and a key, the claim finds the dead letter by its stored id, and ignores the order of its key.
	// OFFSET keeps the function from being called for other rows.
	sql := fmt.Sprintf(`select id from (select id, consumer, event_id from %s where id = any($1) order by id offset 0) l
		where %s(consumer, event_id, null::text, null::text)`, s.object(deadLetterSuffix), s.object("_claim"))
	err = pgx.BeginFunc(ctx, tx, func(pgx.Tx) (err error) {
		discarded, err = postgres.Collect(postgres.Prepared(ctx, s.conn, sql, rows), pgx.RowTo[int64])
		return err
	})

	switch {
	case err == nil:
		return discarded, nil
	case !isUnclaimable(err):
		return nil, s.grantHint(err, "EXECUTE ON FUNCTION "+s.object("_claim")+"(text, text, text, text)")
	case len(events) == 1:
		return s.delete(ctx, rows[0])
	}

	discarded = nil
	for half := range slices.Chunk(events, (len(events)+1)/2) {
		rows, err := s.claimOrDelete(ctx, tx, half)
		if err != nil {
			return nil, err
		}
		discarded = append(discarded, rows...)
	}
	return discarded, nil
}

// delete removes a dead letter without claiming it. It returns the row id, unless the row was gone.
func (s store) delete(ctx context.Context, row int64) ([]int64, error) {
	sql := searchpath.WithUserPath("with gone as (delete from " + s.object(deadLetterSuffix) + " where id = $1 returning id) select id from gone")
	deleted, err := postgres.Collect(postgres.Prepared(ctx, s.conn, sql, row), pgx.RowTo[int64])
	if err != nil {
		return nil, s.grantHint(err, "DELETE ON "+s.object(deadLetterSuffix))
	}

	// searchpath.Repin would fire the deferred triggers, of which the inbox's own may run only at the commit.
	_, err = postgres.Exec(ctx, s.conn, "set local search_path = "+searchpath.Pinned)
	return deleted, err
}

// isUnclaimable reports whether an id does not fit an existing inbox table, like the one that a consumer
// makes up for a record without an id.
func isUnclaimable(err error) bool {
	pg, ok := errors.AsType[*pgconn.PgError](err)
	return ok && pgerrcode.IsDataException(pg.Code)
}
