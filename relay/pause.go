package relay

import (
	"context"
	"maps"
	"slices"
	"time"

	"github.com/jackc/pgx/v5"

	"walrelay/postgres/state"
	"walrelay/postgres/table"
	"walrelay/relay/admission"
)

const (
	pauseCheckInterval = time.Second
	pauseLogInterval   = time.Hour
)

// waitWhilePaused subscribes to operator requests, blocks while the relay is paused, and applies
// topic pauses. It runs under the advisory lock before anything is published. verifyLock, if set,
// keeps the connection that holds the lock from timing out.
func (s *sources) waitWhilePaused(ctx context.Context, conn *pgx.Conn, info table.Info, verifyLock func(context.Context) error) error {
	if err := table.ListenForRequests(ctx, conn, info.TableOID); err != nil {
		return err
	}

	defer func() {
		if s.paused.Load() != nil {
			s.pausedUntil.Store(new(time.Now()))
			s.paused.Store(nil)
		}
	}()

	var loggedAt time.Time
	for {
		p, err := state.PauseOf(&s.outbox).Read(ctx, conn)
		if err != nil {
			return err
		}
		if p.Unacknowledged {
			if err := state.PauseOf(&s.outbox).Acknowledge(ctx, conn); err != nil {
				return err
			}
			continue // read again: a newer request may have been acknowledged unseen
		}

		if p.Since.IsZero() {
			s.memory.WaitContact.Clear()
			s.unpausedAt.Store(new(time.Now()))
			if !loggedAt.IsZero() { // the pause is gone: check that walrelay_state was not dropped
				if err := s.tables.CheckWhilePaused(ctx, conn); err != nil {
					return err
				}
			}

			s.setPausedTopics(slices.Sorted(maps.Keys(p.Topics)))
			if !loggedAt.IsZero() {
				s.log.Info("resumed")
				return s.recheckAfterPause(ctx, conn, info)
			}
			return nil
		}

		s.memory.WaitContact.Record()
		s.paused.Store(new(p.Since))
		if time.Since(loggedAt) > pauseLogInterval {
			s.log.Warn("paused: nothing is published until you run "+s.outbox.Command("resume"), "since", p.Since.UTC().Format(time.RFC3339))
			loggedAt = time.Now()
		}

		if err := s.host.Wait(ctx, s.host.interval(pauseCheckInterval, true)); err != nil {
			return err
		}
		if _, err := s.tables.Gate.Check(ctx, conn, info); err != nil {
			return err
		}
		if err := s.tables.Settings.CheckLeader(ctx, conn, info); err != nil {
			return err
		}

		if verifyLock != nil {
			if err := verifyLock(ctx); err != nil {
				return err
			}
		}
	}
}

// recheckAfterPause repeats the checks of the session's start whose results can change during a pause.
func (s *sources) recheckAfterPause(ctx context.Context, conn *pgx.Conn, info table.Info) error {
	if err := admission.CheckColumns(info.HasSameColumns(ctx, conn)); err != nil {
		return err
	}
	_, err := state.Successor{Outbox: &s.outbox, Streams: s.wal != nil}.Check(ctx, conn, info)
	return err
}

// setPausedTopics replaces the paused topics. Publish reads them without a lock, so both must run
// on the same goroutine.
func (s *sources) setPausedTopics(topics []string) {
	if len(topics) > 0 && !slices.Equal(topics, s.pub.Paused()) {
		effect := "rows of paused topics are stored in the dead-letter table"
		if s.deadLetters.Buffer == nil {
			effect = "the relay halts at the first row of a paused topic, because it does not use the dead-letter table"
		}
		s.log.Warn(effect, "topics", topics, "remedy", s.outbox.Command("resume --topic …"))
	}

	s.pub.Pause(topics)
}
