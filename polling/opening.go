package polling

import (
	"context"

	"github.com/jackc/pgx/v5"

	"walrelay/internal/store/table"
)

// Opening is a session that holds the advisory lock and has not read any rows yet.
type Opening struct {
	session *session
	info    table.Info
}

// Open connects and waits until this instance is the leader. The caller must close the result.
func (s *Source) Open(ctx context.Context) (_ *Opening, err error) {
	s.phase(PhaseConnecting)
	conn, notices, err := s.connect(ctx)
	if err != nil {
		s.disconnected()
		s.phase(PhaseStopped)
		return nil, err
	}
	o := &Opening{session: &session{source: s, record: &s.record, outbox: &s.Outbox, shared: s.Shared, log: s.Shared.Log, conn: conn, notices: notices}}
	defer func() {
		if err != nil {
			o.Close()
		}
	}()
	if o.info, err = s.Outbox.Inspect(ctx, conn); err != nil {
		return nil, err
	}
	if err = o.session.acquireLock(ctx, o.info.TableOID); err != nil {
		return nil, err
	}
	s.phase(PhaseConnecting)
	s.yield.Store(false)
	if err = s.Shared.Tables.Ensure(ctx, conn, o.info); err != nil {
		return nil, err
	}
	return o, s.Outbox.DryRunOne(ctx, conn, o.info)
}

// Close ends the session. Records may still be in flight; the next session must wait for them.
func (o *Opening) Close() {
	o.session.close()
	o.session.source.phase(PhaseStopped)
}

// Table returns the session's connection and the description of the outbox table.
func (o *Opening) Table() (*pgx.Conn, table.Info) { return o.session.conn, o.info }

// Poll retries dead letters and then publishes pending rows, except to the paused topics. If
// stopCtx is cancelled, it settles the rows in flight and returns nil. Cancelling abortCtx stops it
// immediately.
func (o *Opening) Poll(stopCtx, abortCtx context.Context, paused []string) error {
	err := o.begin(stopCtx, abortCtx, paused)
	if err == nil {
		return o.session.run(stopCtx, abortCtx)
	}
	if stopCtx.Err() != nil {
		return nil
	}
	return err
}

// begin runs the steps that precede the first poll.
func (o *Opening) begin(stopCtx, abortCtx context.Context, paused []string) error {
	if err := o.session.outbox.DryRunSettle(stopCtx, o.session.conn, o.info); err != nil {
		return err
	}
	if err := o.session.resume(stopCtx, o.info); err != nil {
		return err
	}
	if err := o.session.source.RetryDeadLetters(stopCtx, abortCtx, o.session.conn, o.info, paused, nil); err != nil {
		return err
	}
	if err := o.session.listen(stopCtx); err != nil {
		return err
	}
	return o.session.prepare(stopCtx, o.info, pollName)
}
