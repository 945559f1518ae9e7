package relay

import (
	"context"
	"time"

	"github.com/jackc/pgx/v5"

	"walrelay/checkpoint"
	"walrelay/postgres/state"
)

const (
	trialInterval = 5 * time.Minute // between renewals, well within the hour after which a trial is abandoned
	trialLimit    = 2 * time.Second // for one write, which can delay a shutdown
)

// renewTrial ends the state.Trial once the relay has published, and until then renews it if that is due.
func (s *sources) renewTrial(ctx context.Context) {
	published := counterValue(s.shared.Metrics.Settled) > 0 || s.outbox.AfterPublish == checkpoint.Keep // keep settles nothing
	due := published || time.Since(time.Unix(s.resume.trialRenewed.Load(), 0)) > trialInterval
	if !due || !s.tables.InTrial.Load() {
		return
	}

	ctx, done := context.WithTimeout(ctx, trialLimit)
	defer done()

	err := s.withConn(ctx, func(conn *pgx.Conn) error {
		open, err := state.For(&s.outbox).RenewTrial(ctx, conn, published)
		s.tables.InTrial.Store(open)
		return err
	})
	if err != nil { // the session reports connection failures
		s.log.Debug("cannot record the progress of the first start", "error", err)
		return
	}
	s.resume.trialRenewed.Store(time.Now().Unix())
}
