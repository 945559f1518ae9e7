package deadletter

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/jackc/pgx/v5"

	"walrelay/checkpoint"
	"walrelay/internal/conn/postgres"
	"walrelay/internal/store/leader"
	"walrelay/internal/store/shard"
	"walrelay/internal/store/state"
)

// Values of letter_request.
const (
	Retry   = "retry"
	Discard = "discard"
)

// BlockedBy returns the other dead letters that the given ones block.
func (b *Admin) BlockedBy(ctx context.Context, letters []Entry) ([]Entry, error) {
	poison, known := []int64{}, map[int64]bool{}
	for _, l := range letters {
		known[l.Sequence] = true
		if l.Reason == checkpoint.Poison && (l.Key != nil || l.KeyUnknown) {
			poison = append(poison, l.Sequence)
		}
	}
	if len(poison) == 0 || !b.blockKeys {
		return nil, nil
	}
	waiting, err := b.List(ctx, Filter{blockedBy: poison, Reasons: []string{string(checkpoint.Blocked)}})
	return slices.DeleteFunc(waiting, func(l Entry) bool { return known[l.Sequence] }), err
}

// Request stores a request and notifies the leader. A retry is stored only for poison rows; the
// others are published once they are unblocked.
func (b *Admin) Request(ctx context.Context, request string, letters []Entry) error {
	var ids []int64
	for _, l := range letters {
		if request != Retry || l.Reason == checkpoint.Poison {
			ids = append(ids, l.Sequence)
		}
	}
	ctx, done := postgres.WithTimeout(ctx)
	defer done()
	err := pgx.BeginFunc(ctx, b.conn, func(tx pgx.Tx) error {
		if _, err := postgres.Write(ctx, b.conn, fmt.Sprintf("update %s set letter_request = $1 where letter = any($2) and letter_done_at is null",
			b.Table()), request, ids); err != nil {
			return err
		}
		return b.outbox.NotifyRequest(ctx, tx)
	})
	if err != nil {
		return fmt.Errorf("write to %s: %w", b.Table(), err)
	}
	return nil
}

// Reasons why a request is still pending.
var (
	ErrPaused   = errors.New("the relay is paused: it applies the request after walrelay resume")
	ErrNoLeader = errors.New("no relay is running for this table: the next walrelay run applies the request")
	ErrTimeout  = errors.New("timed out waiting for the relay: the request remains pending; check the relay's log")
)

const (
	checkInterval = 200 * time.Millisecond // minimum time between checks of a request
	checkBackoff  = 5                      // wait at least this multiple of the last check's duration

	// leaderGrace is how long the advisory lock must be free before waiting stops. The leader
	// releases it briefly to apply a request.
	leaderGrace = 3 * time.Second
)

// Await waits until a relay has processed the dead letters, and returns those that are still open.
func (b *Admin) Await(ctx context.Context, letters []Entry, limit time.Duration) (open []Entry, err error) {
	ids := make([]int64, len(letters))
	for i, l := range letters {
		ids[i] = l.Sequence
	}
	why := b.await(ctx, limit, func(p state.Pause) (bool, error) {
		due, err := b.due(ctx, ids, slices.Collect(maps.Keys(p.Topics)))
		if due && !p.Since.IsZero() {
			err = ErrPaused
		}
		return !due, err
	})
	if why != nil && !IsUnanswered(why) {
		return nil, why
	}
	open, err = b.List(ctx, Filter{Sequences: ids})
	if err != nil {
		return nil, err
	}
	return open, why
}

// due reports whether any of the dead letters has a pending request or is ready to be published.
func (b *Admin) due(ctx context.Context, letters []int64, paused []string) (due bool, err error) {
	free := "not coalesce(l.letter_topic = any($2::text[]), false)"
	if b.blockKeys {
		free += " and " + For(&b.outbox).unblockedSQL(&b.schema)
	}
	err = postgres.Prepared(ctx, b.conn, fmt.Sprintf(`select exists (select from %s l where l.letter = any($1) and l.letter_done_at is null
		and (l.letter_request is not null or l.letter_reason <> 'poison' and %s))`, b.Table(), free), letters, paused).Scan(&due)
	if err != nil {
		return false, fmt.Errorf("check pending requests in %s: %w", b.Table(), err)
	}
	return due, nil
}

// await polls until cond is true. It fails after limit, or if there is no leader.
func (b *Admin) await(ctx context.Context, limit time.Duration, cond func(state.Pause) (bool, error)) error {
	deadline, leaderSeen := time.Now().Add(limit), time.Now()
	for {
		began := time.Now()
		p, err := state.For(&b.outbox).ReadTablePause(ctx, b.conn, b.info)
		if err != nil {
			return err
		}
		if yes, err := cond(p); yes || err != nil {
			return err
		}
		exists, err := leader.IsHeld(ctx, b.conn, b.info.TableOID)
		now := time.Now()
		switch {
		case err != nil:
			return err
		case exists:
			leaderSeen = now
		case now.Sub(leaderSeen) >= leaderGrace:
			return ErrNoLeader
		}
		if now.After(deadline) {
			return ErrTimeout
		}
		if err := postgres.Sleep(ctx, max(checkInterval, checkBackoff*now.Sub(began))); err != nil {
			return err
		}
	}
}

// Pause returns the pause state.
func (b *Admin) Pause(ctx context.Context) (state.Pause, error) {
	return state.For(&b.outbox).ReadTablePause(ctx, b.conn, b.info)
}

// HadLeader reports whether a relay has published each shard of the table. It is false if the state is
// unreadable, and does not wait for a lock on the outbox.
func (b *Admin) HadLeader(ctx context.Context) bool {
	stored := state.For(&b.outbox)
	l, err := stored.ReadSharding(ctx, b.conn, b.info)
	return err == nil && !slices.ContainsFunc(shard.All(l.Count), func(id shard.ID) bool { return !stored.Shard(id).HadLeader(ctx, b.conn, b.info) })
}

// SetPause pauses or resumes the topics, or the whole relay if topics is empty. It waits up to
// limit for the leader's acknowledgement, after which no paused event is in flight.
func (b *Admin) SetPause(ctx context.Context, pause bool, topics []string, limit time.Duration) error {
	if _, why, err := state.For(&b.outbox).ReadState(ctx, b.conn, b.info); err != nil {
		return err
	} else if why != "" {
		return &postgres.FatalError{Reason: why}
	}
	if err := state.For(&b.outbox).RequestTablePause(ctx, b.conn, b.info, pause, topics); err != nil || limit == 0 {
		return err
	}
	return b.await(ctx, limit, func(p state.Pause) (bool, error) { return !p.Unacknowledged, nil })
}

// IsUnanswered reports whether err means that waiting stopped with the request still pending.
func IsUnanswered(err error) bool {
	return errors.Is(err, ErrPaused) || errors.Is(err, ErrNoLeader) || errors.Is(err, ErrTimeout)
}
