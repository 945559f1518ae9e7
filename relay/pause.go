package relay

import (
	"context"
	"log/slog"
	"maps"
	"slices"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5"

	"walrelay/delivery"
	"walrelay/postgres/state"
	"walrelay/postgres/table"
	"walrelay/relay/admission"
)

const (
	pauseCheckInterval = time.Second
	pauseLogInterval   = time.Hour
)

// pause applies an operator's pauses to a session. Any goroutine may read its times, which are nil until they apply.
type pause struct {
	outbox  *table.Outbox
	tables  *admission.Tables
	host    host
	pub     *delivery.Kafka
	contact *delivery.WaitContact
	log     *slog.Logger

	since    atomic.Pointer[time.Time] // start of the current pause
	endedAt  atomic.Pointer[time.Time] // when a session last stopped waiting for a pause
	absentAt atomic.Pointer[time.Time] // when a session last found no pause
}

// active reports whether a session is waiting for the end of a pause.
func (p *pause) active() bool { return p.since.Load() != nil }

// wait subscribes to operator requests, blocks while the relay is paused, and applies
// topic pauses. It runs under the advisory lock before anything is published. verifyLock, if set,
// keeps the connection that holds the lock from timing out.
func (p *pause) wait(ctx context.Context, conn *pgx.Conn, info table.Info, verifyLock func(context.Context) error) error {
	if err := table.ListenForRequests(ctx, conn, info.TableOID); err != nil {
		return err
	}

	defer func() {
		if p.active() {
			p.endedAt.Store(new(time.Now()))
			p.since.Store(nil)
		}
	}()

	var loggedAt time.Time
	for {
		stored, err := state.PauseOf(p.outbox).Read(ctx, conn)
		if err != nil {
			return err
		}
		if stored.Unacknowledged {
			if err := state.PauseOf(p.outbox).Acknowledge(ctx, conn); err != nil {
				return err
			}
			continue // read again: a newer request may have been acknowledged unseen
		}

		if stored.Since.IsZero() {
			p.contact.Clear()
			p.absentAt.Store(new(time.Now()))
			if !loggedAt.IsZero() { // the pause is gone: check that walrelay_state was not dropped
				if err := p.tables.CheckWhilePaused(ctx, conn); err != nil {
					return err
				}
			}

			p.setPausedTopics(slices.Sorted(maps.Keys(stored.Topics)))
			if !loggedAt.IsZero() {
				p.log.Info("resumed")
				return p.recheck(ctx, conn, info)
			}
			return nil
		}

		p.contact.Record()
		p.since.Store(new(stored.Since))
		if time.Since(loggedAt) > pauseLogInterval {
			p.log.Warn("paused: nothing is published until you run "+p.outbox.Command("resume"), "since", stored.Since.UTC().Format(time.RFC3339))
			loggedAt = time.Now()
		}

		if err := p.host.Wait(ctx, p.host.Stretch(pauseCheckInterval, true)); err != nil {
			return err
		}
		if _, err := p.tables.Gate.Check(ctx, conn, info); err != nil {
			return err
		}
		if err := p.tables.Settings.CheckLeader(ctx, conn, info); err != nil {
			return err
		}

		if verifyLock != nil {
			if err := verifyLock(ctx); err != nil {
				return err
			}
		}
	}
}

// recheck repeats the checks of the session's start whose results can change during a pause.
func (p *pause) recheck(ctx context.Context, conn *pgx.Conn, info table.Info) error {
	if err := admission.CheckColumns(info.HasSameColumns(ctx, conn)); err != nil {
		return err
	}
	_, err := state.Successor{Outbox: p.outbox, Streams: p.tables.Streams}.Check(ctx, conn, info)
	return err
}

// setPausedTopics replaces the paused topics. Publish reads them without a lock, so both must run
// on the same goroutine.
func (p *pause) setPausedTopics(topics []string) {
	if len(topics) > 0 && !slices.Equal(topics, p.pub.Paused()) {
		effect := "rows of paused topics are stored in the dead-letter table"
		if p.tables.DeadLetters.Buffer == nil {
			effect = "the relay halts at the first row of a paused topic, because it does not use the dead-letter table"
		}
		p.log.Warn(effect, "topics", topics, "remedy", p.outbox.Command("resume --topic …"))
	}

	p.pub.Pause(topics)
}
