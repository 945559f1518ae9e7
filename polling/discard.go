package polling

import (
	"context"
	"fmt"

	"github.com/jackc/pgx/v5"

	"walrelay/internal/conn/postgres"
	"walrelay/internal/conn/statement"
	"walrelay/internal/engine/delivery"
	"walrelay/internal/store/deadletter"
	"walrelay/internal/store/table"
)

// discard applies discard requests, one range at a time. As a delivery.Release, it does that while the session reads rows.
// It need not divert a topic, because the session keeps the keys blocked, and the next one publishes the rows that waited.
type discard struct {
	source *Source
	info   table.Info
	schema deadletter.Schema

	ranges []deadletter.Range // that remain for Step
	conn   *pgx.Conn          // nil before the first step
	rows   int                // discarded so far
}

// applyDiscards applies the discard requests, or leaves many of them to the session. It does not do the latter if their keys
// could keep the session from starting.
func (s *Source) applyDiscards(ctx context.Context, conn *pgx.Conn, v table.Info, schema deadletter.Schema, survey deadletter.Survey) error {
	letters := s.Shared.DeadLetters
	d := &discard{source: s, info: v, schema: schema, ranges: survey.With(deadletter.DiscardRequests)}
	rows := survey.Count(deadletter.DiscardRequests)
	keysFit := !letters.Buffer.BlocksKeys() || survey.Count(deadletter.OpenRows) <= int(letters.KeyLimit)
	if rows > deadletter.RangeRows && keysFit && letters.Diversion.AllowsRelease() {
		s.Shared.Log.Info("discarding dead letters in the background: their keys stay blocked meanwhile", "rows", rows)
		letters.Diversion.StartRelease(d, nil)
		return nil
	}

	defer d.Close()
	return survey.Each(ctx, d.ranges, func(r deadletter.Range) error { return d.apply(ctx, conn, r) })
}

func (d *discard) apply(ctx context.Context, conn *pgx.Conn, r deadletter.Range) error {
	rows, err := deadletter.For(d.source.configuredOutbox()).ApplyDiscards(ctx, conn, d.info, d.schema, r)
	d.rows += rows
	return err
}

func (d *discard) Step(_, abortCtx context.Context, host delivery.ReleaseHost) (_ delivery.ReleaseStatus, err error) {
	if len(d.ranges) == 0 {
		return delivery.ReleaseFinished, nil
	}
	if d.conn == nil {
		d.conn, err = host.Connect(abortCtx)
		if err != nil {
			return 0, fmt.Errorf("discard dead letters: %w", err)
		}
	}
	limited, done := postgres.WithTimeout(abortCtx)
	defer done()
	if err := host.VerifyLock(limited, d.conn); err != nil {
		return 0, fmt.Errorf("discard dead letters: %w", err)
	}

	letters, before := d.source.Shared.DeadLetters, d.rows
	if err := d.apply(abortCtx, d.conn, d.ranges[0]); err != nil {
		return 0, err
	}
	letters.SetRows(letters.Rows() - (d.rows - before))
	d.ranges = d.ranges[1:]
	return delivery.ReleaseAdvanced, nil
}

func (d *discard) Close() {
	if d.rows > 0 {
		d.source.Shared.Log.Warn("discarded dead letters on request: they will not be published", "rows", d.rows)
		d.rows = 0
	}
	if d.conn != nil && !statement.IsShared(d.conn) {
		postgres.Close(d.conn.PgConn())
		d.conn = nil
	}
}
