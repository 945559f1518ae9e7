package polling

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"walrelay/internal/timing"
	"walrelay/postgres"
	"walrelay/postgres/table"
)

// probeLimit is how long the session waits for its own test notification.
const probeLimit = 5 * time.Second

// notices records notifications. In a pool, they can arrive during the turns of other tables.
type notices struct {
	received  atomic.Bool // a notification has arrived since the last poll began
	requested atomic.Bool // an operator request is pending
}

func (n *notices) record(_ *pgconn.PgConn, notification *pgconn.Notification) {
	n.received.Store(true)
	if table.IsRequest(notification) {
		n.requested.Store(true)
	}
}

// listen subscribes to insert notifications and sends itself a probe, because a pooler or proxy may
// accept LISTEN and then drop the notifications.
func (s *session) listen(ctx context.Context) error {
	if s.source.cfg.Notify == Off {
		return s.disableNotify("")
	}

	on, err := table.HasRelayTrigger(ctx, s.conn.Conn, s.info.TableOID)
	if err != nil {
		return err
	}

	if !on && s.source.cfg.NotifyChannel == "" {
		reason := fmt.Sprintf("table %s has no enabled walrelay_notify trigger", s.outbox.Table)
		remedy := "run " + s.outbox.Command("migrate up --notify") + ", or set POLLING_NOTIFY_CHANNEL to use a trigger of your own; " +
			"if the trigger is disabled, run" + postgres.ShowSQL("ALTER TABLE %s ENABLE TRIGGER walrelay_notify", s.outbox.Table.SQL())
		if s.source.cfg.Notify == On {
			return &postgres.FatalError{Reason: "POLLING_NOTIFY=on: " + reason, Remedy: remedy}
		}
		return s.disableNotify(reason + ": new rows wait for POLLING_INTERVAL; to be woken by each commit, " + remedy)
	}

	name := table.Channel(s.info.TableOID)
	limited, done := context.WithTimeout(ctx, probeLimit)
	defer done()

	// Send the probe on the relay's own channel. Other listeners on POLLING_NOTIFY_CHANNEL might
	// fail to parse its payload.
	sql := "/* walrelay:listen */ LISTEN " + postgres.Ident(name)
	if s.source.cfg.NotifyChannel != "" {
		sql += "; LISTEN " + postgres.Ident(s.source.cfg.NotifyChannel)
	}

	_, err = s.conn.Exec(limited, sql+"; SELECT pg_notify("+postgres.Literal(name)+", 'probe')")
	if postgres.IsLockTimeout(err) {
		// Only one notifying transaction can commit at a time, so a slow commit of the application
		// blocks the probe. That says nothing about the connection, and LISTEN needs no such lock.
		_, err = s.conn.Exec(limited, sql)
	} else if err == nil {
		err = s.awaitProbe(limited)
	}

	if err == nil {
		return nil
	}
	if s.conn.IsClosed() || ctx.Err() != nil {
		return fmt.Errorf("listen: %w", err)
	}

	pg, answered := errors.AsType[*pgconn.PgError](err)
	why := "the test notification did not arrive"
	if answered {
		why = pg.Message
	}

	if s.source.cfg.Notify == On {
		return &postgres.FatalError{
			Reason: "POLLING_NOTIFY=on: notifications do not reach this relay: " + why,
			Remedy: "point DATABASE_URL directly at PostgreSQL, or at a pooler in session mode", Err: err,
		}
	}

	return s.disableNotify("notifications do not reach this relay (" + why + "): new rows wait for POLLING_INTERVAL")
}

// awaitProbe returns nil once a notification has arrived.
func (s *session) awaitProbe(ctx context.Context) (err error) {
	for err == nil && !s.notices.received.Load() {
		if s.source.hosting.Inserts != nil {
			err = s.source.host.Wait(ctx, probeLimit)
		} else {
			err = s.conn.PgConn().WaitForNotification(ctx)
		}
	}
	return err
}

// disableNotify falls back to polling at the interval. It logs the reason once per process.
func (s *session) disableNotify(reason string) error {
	s.notListening = true
	if reason != "" && !s.precedesStream && !s.source.hosting.UsesSlot && s.source.logged.First("no notify") {
		s.log.Info(reason, "interval", s.source.cfg.Interval)
	}
	return nil
}

// wait returns on a notification, after d, or when stopCtx is cancelled.
func (s *session) wait(stopCtx context.Context, d time.Duration) error {
	if s.notListening {
		_ = timing.Sleep(stopCtx, d) // the caller checks stopCtx
		return nil
	}

	ctx, done := context.WithTimeout(stopCtx, d)
	defer done()

	err := s.conn.PgConn().WaitForNotification(ctx)
	if err == nil || ctx.Err() != nil && !s.conn.IsClosed() {
		return nil
	}

	return fmt.Errorf("wait for a notification: %w", err)
}
