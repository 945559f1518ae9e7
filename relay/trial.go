package relay

import (
	"context"
	"time"

	"github.com/jackc/pgx/v5"

	"walrelay/checkpoint"
	"walrelay/postgres/state"
)

const (
	trialInterval    = 5 * time.Minute // between renewals, well within the hour after which a trial is abandoned
	lastRenewalLimit = 2 * time.Second // for which a renewal can delay a shutdown; a streaming relay tries twice
)

// renewTrial ends the state.Trial once the relay has published, and until then renews it if that is due.
func (s *sources) renewTrial(ctx context.Context) {
	published := counterValue(s.deps.Metrics.Settled) > 0 || s.outbox.AfterPublish == checkpoint.Keep // keep settles nothing
	due := published || time.Since(time.Unix(s.resume.trialRenewed.Load(), 0)) > trialInterval
	if !due || !s.tables.InTrial.Load() {
		return
	}

	err := s.withConn(ctx, func(conn *pgx.Conn) error {
		if published {
			err := state.TrialOf(&s.outbox).End(ctx, conn)
			s.tables.InTrial.Store(err != nil)
			return err
		}

		open, err := state.TrialOf(&s.outbox).Renew(ctx, conn)
		s.tables.InTrial.Store(open || err != nil)
		return err
	})
	if err != nil { // the session reports connection failures
		s.log.Debug("cannot record the progress of the first start", "error", err)
		return
	}
	s.resume.trialRenewed.Store(time.Now().Unix())
}

// renewTrialBeforeStop is renewTrial with a short timeout, which includes the time to connect.
func (s *sources) renewTrialBeforeStop(ctx context.Context) {
	ctx, done := context.WithTimeout(ctx, lastRenewalLimit)
	defer done()

	s.renewTrial(ctx)
}
