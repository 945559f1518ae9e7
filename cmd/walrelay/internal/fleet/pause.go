package fleet

import (
	"context"
	"time"

	"github.com/jackc/pgx/v5"

	"walrelay/config"
	"walrelay/internal/timing"
	"walrelay/postgres"
	"walrelay/postgres/deadletter"
	"walrelay/postgres/leader"
	"walrelay/postgres/setup"
	"walrelay/postgres/state"
	"walrelay/postgres/table"
)

const (
	roundInterval    = 200 * time.Millisecond // minimum time between checks of a table
	maxRoundInterval = 2 * time.Second        // a long round is followed by a long pause, which leaves the server to the relay

	// leaderGrace is how long a table's advisory lock must be free before waiting stops. A leader may
	// release it briefly to apply a request.
	leaderGrace = 3 * time.Second
)

// answer is the state of a table's last pause or resume request.
type answer int

const (
	acknowledged answer = iota
	unanswered
	leaderless // unanswered, and no relay holds the advisory lock
)

// AwaitPause waits until the relays have applied the stored pause or resume requests of the tables.
// A relay answers for one table after another, so the remaining tables fail only if limit passes without
// any answer. It returns the tables whose request was applied, and the names of those that no relay publishes.
func (f *Fleet) AwaitPause(ctx context.Context, tables []config.Pipeline, limit time.Duration) (applied []config.Pipeline, withoutRelay []string, err error) {
	template, err := outboxOf(f.Template)
	if err != nil {
		return nil, nil, err
	}

	pool := postgres.NewPool(template.Database, Workers)
	defer pool.CloseIdle()

	read := func(p config.Pipeline) (a answer, err error) {
		err = pool.With(ctx, func(conn *pgx.Conn) (err error) {
			a, err = readAnswer(ctx, conn, p)
			return err
		})
		return a, err
	}

	deadline := time.Now().Add(limit)
	freeSince := make(map[string]time.Time)
	for len(tables) > 0 {
		// Compare with the start of the round, because a locked table delays the results of the others.
		began := time.Now()
		var waiting []config.Pipeline
		Run(ctx, f, tables, read, func(p config.Pipeline, a answer) {
			since, wasFree := freeSince[p.Name]
			if a != leaderless {
				delete(freeSince, p.Name)
			} else if !wasFree {
				freeSince[p.Name] = time.Now()
			}

			switch {
			case a == acknowledged:
				applied = append(applied, p)
				deadline = time.Now().Add(limit)
			case a == leaderless && wasFree && began.Sub(since) >= leaderGrace:
				withoutRelay = append(withoutRelay, p.Name)
			case began.After(deadline):
				f.Fail(p, deadletter.ErrTimeout)
			default:
				waiting = append(waiting, p)
			}
		})

		tables = waiting
		if len(tables) > 0 {
			if err := timing.Sleep(ctx, max(roundInterval, min(time.Since(began), maxRoundInterval))); err != nil {
				return nil, nil, err
			}
		}
	}

	return applied, withoutRelay, nil
}

func readAnswer(ctx context.Context, conn *pgx.Conn, p config.Pipeline) (answer, error) {
	o, err := outboxOf(p)
	if err != nil {
		return unanswered, err
	}

	pause, err := state.PauseOf(o).ReadAll(ctx, conn, table.Info{TableOID: p.TableOID})
	if err != nil {
		return acknowledged, err
	}
	if !pause.Unacknowledged {
		return acknowledged, nil
	}

	held, err := leader.IsHeld(ctx, conn, p.TableOID)
	if err != nil {
		return unanswered, err
	}
	if held {
		return unanswered, nil
	}

	return leaderless, nil
}

// outboxOf returns an outbox whose statements fail if its name now belongs to another table.
func outboxOf(p config.Pipeline) (*table.Outbox, error) {
	s := p.Config.Setup()
	s.OID = p.TableOID
	return setup.Outbox(s)
}
