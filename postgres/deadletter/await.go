package deadletter

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"walrelay/internal/timing"
	"walrelay/postgres"
	"walrelay/postgres/leader"
	"walrelay/postgres/state"
)

// Reasons why a request is still pending.
var (
	ErrPaused   = errors.New("the relay is paused: it applies the request after walrelay resume")
	ErrNoLeader = errors.New("no relay is running for this table: the next walrelay run applies the request")
	ErrTimeout  = errors.New("timed out waiting for the relay: the request remains pending; check the relay's log")
)

const (
	checkInterval    = 200 * time.Millisecond // minimum time between checks of a request
	checkBackoff     = 5                      // wait at least this multiple of the last check's duration
	maxCheckInterval = 2 * time.Second

	// startPerRange is a generous time for which a starting session reads one Range. It shows no progress meanwhile.
	startPerRange = 2 * time.Second

	// leaderGrace is how long the advisory lock must be free before waiting stops. The leader
	// releases it briefly to apply a request.
	leaderGrace = 3 * time.Second

	// returnGrace replaces leaderGrace once a leader has been seen. It exceeds the relay's longest backoff.
	returnGrace = 20 * time.Second
)

// IsUnanswered reports whether err means that waiting stopped with the request still pending.
func IsUnanswered(err error) bool {
	return errors.Is(err, ErrPaused) || errors.Is(err, ErrNoLeader) || errors.Is(err, ErrTimeout)
}

// Wait is how long Await waits.
type Wait struct {
	Limit    time.Duration
	Renewed  bool // Limit begins again as long as the relay makes progress
	Progress Progress
}

// StartAllowance returns how much longer than usual a session may need to start, because of the size of the table.
func (a *Admin) StartAllowance(ctx context.Context) (time.Duration, error) {
	ranges, err := For(&a.outbox).ranges(ctx, a.conn)
	return time.Duration(max(0, len(ranges)-1)) * startPerRange, err
}

// Await waits until none of the dead letters has a pending request or is ready to be published. Only an older dead letter can
// make one ready, so it checks one chunk at a time. A list must therefore follow those with its blockers.
func (a *Admin) Await(ctx context.Context, w Wait, lists ...Numbers) error {
	total := 0
	for _, list := range lists {
		total += list.Len()
	}

	deadline := time.Now().Add(w.Limit)
	done := 0
	for _, list := range lists {
		for chunk := range list.chunks {
			if !w.Renewed {
				w.Limit = time.Until(deadline)
			}
			if err := a.awaitChunk(ctx, w, chunk, func(due int) { w.Progress(done+len(chunk)-due, total) }); err != nil {
				return err
			}
			done += len(chunk)
		}
	}

	return nil
}

func (a *Admin) awaitChunk(ctx context.Context, w Wait, chunk []int64, report func(due int)) error {
	began := time.Now()
	for {
		err := a.await(ctx, w.Limit, func(p state.Pause) (bool, error) {
			due, err := a.countOpen(ctx, chunk, "l.letter_request is not null or ("+a.freeSQL()+")", p)
			if err != nil {
				return false, err
			}

			report(due)
			if due > 0 && !p.Since.IsZero() {
				return false, ErrPaused
			}
			return due == 0, nil
		})
		if !errors.Is(err, ErrTimeout) || !w.Renewed {
			return err
		}

		if advanced, err := a.advancedWithin(ctx, time.Since(began), chunk[len(chunk)-1]); !advanced {
			return cmp.Or(err, ErrTimeout)
		}
		began = time.Now()
	}
}

// advancedWithin reports whether the relay has recently completed or retried a dead letter up to a number. It may be busy
// with the older ones of another request.
func (a *Admin) advancedWithin(ctx context.Context, d time.Duration, last int64) (bool, error) {
	const recent = "l.letter <= $3 and greatest(l.letter_done_at, case when l.letter_attempts > 1 then l.letter_tried_at end) > now() - $4::interval"
	s, err := a.selectWhere(ctx, Filter{Limit: 1}, recent, []any{last, d})
	return s.Len() > 0, err
}

// freeSQL returns the condition for countOpen that a dead letter is neither poison, paused nor blocked.
func (a *Admin) freeSQL() string {
	free := "l.letter_reason <> 'poison' and not coalesce(l.letter_topic = any($2::text[]), false)"
	if a.blockKeys {
		free += " and l.letter <= " + a.firstBlockerSQL(inChunkSQL)
	}
	return free
}

// countOpen counts the open dead letters of a chunk that meet a condition, in which $2 lists the paused topics.
func (a *Admin) countOpen(ctx context.Context, chunk []int64, condition string, p state.Pause) (rows int, err error) {
	sql := fmt.Sprintf("select count(*) from %s l where %s and case when l.letter_done_at is null then %s end", a.Table(), inChunkSQL, condition)
	if err := postgres.Prepared(ctx, a.conn, sql, chunk, slices.Collect(maps.Keys(p.Topics))).Scan(&rows); err != nil {
		return 0, fmt.Errorf("check pending requests in %s: %w", a.Table(), err)
	}
	return rows, nil
}

// CountRemaining returns how many of the dead letters are still open.
func (a *Admin) CountRemaining(ctx context.Context, lists ...Numbers) (open int, err error) {
	sql := fmt.Sprintf("select count(*) from %s where %s and %s", a.Table(), inChunkSQL, openSQL)
	for _, list := range lists {
		for chunk := range list.chunks {
			var rows int
			if err := postgres.Prepared(ctx, a.conn, sql, chunk).Scan(&rows); err != nil {
				return 0, fmt.Errorf("count the rows of %s: %w", a.Table(), err)
			}
			open += rows
		}
	}
	return open, nil
}

// await polls until cond is true. It fails after limit, or if there is no leader.
func (a *Admin) await(ctx context.Context, limit time.Duration, cond func(state.Pause) (bool, error)) error {
	deadline := time.Now().Add(limit)
	leaderSeen := time.Now()
	for {
		began := time.Now()
		p, err := a.Pause(ctx)
		if err != nil {
			return err
		}

		yes, err := cond(p)
		if err != nil {
			return err
		}
		if yes {
			return nil
		}

		exists, err := leader.IsHeld(ctx, a.conn, a.info.TableOID)
		if err != nil {
			return err
		}

		now := time.Now()
		if exists {
			leaderSeen = now
			a.sawLeader = true
		}

		if err := giveUp(now.Sub(leaderSeen), a.sawLeader, now.After(deadline)); err != nil {
			return err
		}
		if err := timing.Sleep(ctx, min(max(checkInterval, checkBackoff*now.Sub(began)), maxCheckInterval)); err != nil {
			return err
		}
	}
}

// giveUp returns the reason to stop waiting, or nil. leaderless is how long the advisory lock has been free.
func giveUp(leaderless time.Duration, sawLeader, expired bool) error {
	grace := leaderGrace
	if sawLeader && !expired {
		grace = returnGrace
	}

	switch {
	case leaderless >= grace:
		return ErrNoLeader
	case expired:
		return ErrTimeout
	}
	return nil
}
