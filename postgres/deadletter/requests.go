package deadletter

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/jackc/pgx/v5"

	"walrelay/internal/timing"
	"walrelay/postgres"
	"walrelay/postgres/shard"
	"walrelay/postgres/state"
)

// Values of letter_request.
const (
	Retry   = "retry"
	Discard = "discard"
)

// Progress receives the number of dead letters that a step has finished.
type Progress func(done, total int)

// Retryable reports whether a retry can affect any selected row. It cannot if all are blocked by
// other rows or by a paused topic.
func (a *Admin) Retryable(ctx context.Context, s Selection, p state.Pause) (bool, error) {
	if s.poison.Len() > 0 {
		return true, nil
	}

	for chunk := range s.chunks {
		rows, err := a.countOpen(ctx, chunk, a.freeSQL(), p)
		if err != nil {
			return rows > 0, err
		}
		if rows > 0 {
			return true, nil
		}
	}
	return false, nil
}

// Request stores a request in one transaction, and notifies the leader. A retry is stored only for poison
// rows; the others are published once they are unblocked.
func (a *Admin) Request(ctx context.Context, request string, s Selection, progress Progress) error {
	deadLetters := s.Numbers
	if request == Retry {
		deadLetters = s.poison
	}

	sql := fmt.Sprintf("update %s set letter_request = $2 where %s and %s", a.Table(), inChunkSQL, openSQL)
	err := For(&a.outbox).storeRequest(ctx, a.conn, func() (bool, error) {
		done := 0
		for chunk := range deadLetters.chunks {
			progress(done, deadLetters.Len())
			if _, err := postgres.Write(ctx, a.conn, sql, chunk, request); err != nil {
				return false, err
			}
			done += len(chunk)
		}
		return true, nil
	})
	if err != nil {
		return fmt.Errorf("write to %s: %w", a.Table(), err)
	}

	return nil
}

// ErrUnknownResult means that a request may or may not have been stored.
var ErrUnknownResult = errors.New("the commit has failed, or was not confirmed")

// commitGrace is how long an interrupted caller still waits for the result of its commit.
const commitGrace = 2 * time.Second

// storeRequest runs write in one transaction, and notifies the leader if it returns true. Only the single statements have a time limit.
func (st Store) storeRequest(ctx context.Context, conn *pgx.Conn, write func() (bool, error)) error {
	beginning, begun := postgres.WithTimeout(ctx)
	defer begun()
	tx, err := conn.Begin(beginning)
	if err != nil {
		return err
	}
	written, err := write()

	ctx, done := postgres.WithTimeout(ctx)
	defer done()
	defer tx.Rollback(ctx) // does nothing after the commit, and closes the connection if it fails
	if err != nil {
		return err
	}
	if !written {
		return nil
	}
	if err := st.outbox.NotifyRequest(ctx, tx); err != nil {
		return err
	}

	committing, committed := timing.WithGracePeriod(ctx, commitGrace)
	defer committed()
	if err := tx.Commit(committing); err != nil {
		return fmt.Errorf("%w: %w", ErrUnknownResult, err)
	}
	return nil
}

// Pause returns the pause state.
func (a *Admin) Pause(ctx context.Context) (state.Pause, error) {
	return state.PauseOf(&a.outbox).ReadAll(ctx, a.conn, a.info)
}

// HadLeader reports whether a relay has published each shard of the table. It is false if the state is
// unreadable, and does not wait for a lock on the outbox.
func (a *Admin) HadLeader(ctx context.Context) bool {
	sharding, err := state.ShardingOf(&a.outbox).Read(ctx, a.conn, a.info)
	isNew := func(id shard.ID) bool { return !state.PhaseOf(a.outbox.ForShard(id)).HadLeader(ctx, a.conn, a.info) }
	return err == nil && !slices.ContainsFunc(shard.All(sharding.Count), isNew)
}

// SetPause stores a request to pause or resume the topics, or the whole relay if topics is empty.
func (a *Admin) SetPause(ctx context.Context, pause bool, topics []string) error {
	if _, why, err := state.PhaseOf(&a.outbox).ReadIfAvailable(ctx, a.conn, a.info); err != nil {
		return err
	} else if why != "" {
		return &postgres.FatalError{Reason: why}
	}

	storing, stored := timing.WithGracePeriod(ctx, commitGrace)
	defer stored()
	err := state.PauseOf(&a.outbox).RequestAll(storing, a.conn, a.info, state.PauseRequest{Resume: !pause, Topics: topics})
	if err != nil && a.conn.IsClosed() {
		return fmt.Errorf("%w: %w", ErrUnknownResult, err)
	}
	return err
}

// AwaitPause waits up to limit for the leader to acknowledge SetPause, after which no paused event is in flight.
func (a *Admin) AwaitPause(ctx context.Context, limit time.Duration) error {
	return a.await(ctx, limit, func(p state.Pause) (bool, error) { return !p.Unacknowledged, nil })
}
