package retry

import (
	"context"
	"fmt"
	"slices"
	"strconv"
	"time"

	"github.com/jackc/pgx/v5"

	"walrelay/checkpoint"
	"walrelay/internal/conn/postgres"
	"walrelay/internal/engine/delivery"
	"walrelay/internal/store/deadletter"
	"walrelay/internal/store/deadletter/writesql"
	"walrelay/internal/store/table"
)

// Run applies retry and discard requests, publishes the dead letters that they
// unblock, and loads the blocked keys. Call it once per session, under the advisory lock, before
// publishing anything else. lock verifies the advisory lock, and is nil if conn holds it.
//
// More than one batch of dead letters is left to the session, which publishes them between its rows.
func (s *Retrier) Run(stopCtx, abortCtx context.Context, conn *pgx.Conn, info table.Info, paused []string,
	lock func(context.Context) error) error {
	if s.shared.DeadLetters.Buffer == nil {
		return s.checkUnused(stopCtx, conn, "") // RELAY_ON_POISON=halt
	}

	s.shared.DeadLetters.Unblocking = nil
	s.shared.DeadLetters.Completed = nil
	s.shared.DeadLetters.Omitted = nil

	store := deadletter.For(s.marking)
	table, why, err := store.ReadSchema(stopCtx, conn, info)
	if err != nil {
		return err
	}

	paused = slices.Concat(paused, s.shared.DeadLetters.Diversion.Begin(why == "" && s.shared.HasState()))
	if why != "" {
		s.shared.DeadLetters.Buffer.Disable(why)
		return s.checkUnused(stopCtx, conn, why)
	}

	table.Writes.IncludeMarked = s.shared.Guarantee.SettlesInOrder() && !s.shared.HasState()
	if s.shared.LeavingKeep() { // as with keep: if a failover lost the dead letter, its pending row would pass for a published one
		table.Writes.Open += " and " + writesql.Synchronous
	}

	s.shared.DeadLetters.KeyFormat = table.KeyFormat
	s.shared.DeadLetters.Buffer.Begin(table.Writes, checkpoint.BlockedKeys{}, nil) // enabled early, so that a rejected retry does not halt the relay

	if !table.HasRows {
		s.shared.DeadLetters.SetRows(0)
		return nil
	}

	locked, err := s.batches.Borrow(stopCtx, conn, lock)
	if err != nil {
		return fmt.Errorf("retry dead letters: %w", err)
	}

	if err := s.publishDeadLetters(stopCtx, abortCtx, locked, info, table, paused); err != nil {
		return fmt.Errorf("retry dead letters: %w", err)
	}

	return s.loadDeadLetters(stopCtx, locked, table)
}

// survey counts the dead letters. Between its ranges, it keeps the advisory lock and gives other pooled tables their turn.
func (s *Retrier) survey(ctx context.Context, locked *delivery.LockedConn, table deadletter.Schema) (deadletter.Survey, error) {
	yielded := time.Now()
	return deadletter.For(s.marking).Survey(ctx, locked.Conn, table, func(ctx context.Context) error {
		if time.Since(yielded) < maxSurveyTurn {
			return nil
		}
		if err := s.shared.Host.Wait(ctx, 0); err != nil {
			return err
		}
		yielded = time.Now()
		return locked.PingIfDue(ctx)
	})
}

const maxSurveyTurn = 100 * time.Millisecond

// loadDeadLetters reads what a session must know about the dead letters before it reads rows.
func (s *Retrier) loadDeadLetters(ctx context.Context, locked *delivery.LockedConn, table deadletter.Schema) error {
	store := deadletter.For(s.marking)
	letters := s.shared.DeadLetters
	survey, err := s.survey(ctx, locked, table)
	if err != nil {
		return err
	}
	letters.ReserveMemory(min(survey.Count(deadletter.OpenRows), int(letters.KeyLimit)), survey.Remembered()) // SetRows corrects the estimate

	var completed, unblocking deadletter.Omitted
	letters.Completed, completed, err = store.Completed(ctx, locked.Conn, table, survey)
	if err != nil {
		return err
	}
	letters.Unblocking, unblocking, err = store.Unblocking(ctx, locked.Conn, table, survey, letters.Buffer.BlocksKeys())
	if err != nil {
		return err
	}
	letters.Omitted = []deadletter.Omitted{completed, unblocking}

	var keys checkpoint.BlockedKeys
	if s.shared.DeadLetters.Buffer.BlocksKeys() {
		var unknown int
		keys, unknown, err = store.BlockedKeys(ctx, locked.Conn, table, survey, letters.Diversion.Topics(), letters.KeyLimit)
		if err != nil {
			return err
		}
		if unknown > 0 {
			s.shared.Log.Warn("the key of a dead letter cannot be read: it blocks all keys of its topic", "topics", unknown,
				"remedy", "find it with "+s.marking.Command("dead-letter list")+", correct the row, then run "+s.marking.Command("dead-letter retry"))
		}
	}

	s.shared.DeadLetters.Buffer.Begin(table.Writes, keys, s.shared.DeadLetters.CompletedRows())
	s.shared.DeadLetters.SetRows(survey.Count(deadletter.OpenRows))
	return nil
}

// Complete marks the dead letters of published outbox rows as published, or their retry would duplicate the events.
// A row stays pending if it was locked when it got its dead letter, and a later session may be able to publish it.
// Skipping it instead would lose an event that its writer has corrected and sent again.
func (s *Retrier) Complete(ctx context.Context, conn *pgx.Conn, info table.Info, rows []checkpoint.Pending) error {
	letters := s.shared.DeadLetters
	if len(letters.Unblocking) == 0 {
		return nil
	}

	var published []checkpoint.Pending
	for _, p := range rows {
		if _, waits := letters.Unblocking[p.Row.WithOrigin(0, 0)]; waits && !p.Parked {
			published = append(published, p)
			delete(letters.Unblocking, p.Row.WithOrigin(0, 0))
		}
	}

	letters.SetRows(letters.Rows() - len(published))
	return deadletter.For(s.marking).MarkPublished(ctx, conn, info, published)
}

// checkUnused refuses to run without the dead-letter table while dead letters wait there.
func (s *Retrier) checkUnused(ctx context.Context, conn *pgx.Conn, why string) error {
	if s.shared.Temporary {
		return nil // a temporary table has no dead letters
	}

	warning, err := deadletter.For(s.marking).CheckUnused(ctx, conn, why)
	if warning != "" && !s.warnedUnreadable {
		s.warnedUnreadable = true
		s.shared.Log.Warn(warning, "remedy", "apply the output of "+s.marking.Command("migrate role")+", "+table.RoleNameAdvice)
	}
	return err
}

func (s *Retrier) publishDeadLetters(stopCtx, abortCtx context.Context, locked *delivery.LockedConn, info table.Info, table deadletter.Schema,
	paused []string) error {
	store := deadletter.For(s.configured)
	conn := locked.Conn
	survey, err := s.survey(stopCtx, locked, table)
	if err != nil {
		return err
	}

	if err := s.purge(stopCtx, locked, info, table, survey); err != nil {
		return err
	}
	if err := s.applyDiscards(stopCtx, conn, info, table, survey); err != nil {
		return err
	}
	if err := store.RepairAfterMove(stopCtx, conn, info, survey); err != nil {
		return err
	}
	if err := store.UpgradeMessages(stopCtx, conn, table, survey); err != nil {
		return err
	}
	if err := s.routeDeadLetters(stopCtx, locked, info, table, survey); err != nil {
		return err
	}

	topics, rows, err := store.Publishable(stopCtx, conn, table, survey, s.shared.DeadLetters.Buffer.BlocksKeys(), paused)
	if err != nil {
		return err
	}

	background := &backgroundRetry{source: s, info: info, schema: table, paused: paused, began: time.Now()}
	started, err := s.startBackgroundRetry(abortCtx, locked, background, topics, rows)
	if err != nil {
		return err
	}
	if started {
		return nil
	}

	if rows == 0 && survey.Count(deadletter.RetryRequests) == 0 {
		s.shared.Publisher.Revalidate()
		return nil // a retry pass would read all blocked and paused rows in one statement
	}

	return s.runRetryPass(stopCtx, abortCtx, locked, info, table, survey, paused)
}

// runRetryPass publishes all publishable dead letters before the session reads rows.
func (s *Retrier) runRetryPass(stopCtx, abortCtx context.Context, locked *delivery.LockedConn, info table.Info, table deadletter.Schema,
	survey deadletter.Survey, paused []string) error {
	r, err := s.newRetryPass(stopCtx, locked, info, table)
	if err != nil {
		return err
	}

	r.publisher.AlsoListed = s.shared.Carried.Unsettled

	// With RELAY_AFTER_PUBLISH=keep, only polling and a handover settle outbox rows.
	r.adoptsRows = s.shared.Guarantee.Transactional() && (s.configured.AfterPublish != checkpoint.Keep || locked.VerifyLock == nil || s.shared.Copying)
	began := time.Now()
	published := s.shared.Settled.Rows

	filter := delivery.ArrayLiteral(paused)
	for more := true; more; {
		more, err = r.advance(stopCtx, abortCtx, survey, filter)
		if err != nil {
			return r.publisher.Finish(stopCtx, abortCtx, err)
		}
	}

	// Wait until the published dead letters are marked as done. Otherwise the next session would
	// publish them again, after newer events of their keys.
	if err := r.publisher.AwaitSettled(abortCtx); err != nil {
		return err
	}

	s.logPublished(s.shared.Settled.Rows-published, began)
	return nil
}

// advance publishes the next batch of runRetryPass, and reports whether another may follow.
func (r *retryPass) advance(stopCtx, abortCtx context.Context, survey deadletter.Survey, paused []byte) (more bool, err error) {
	s := r.source
	b, err := s.batches.PublishNext(stopCtx, abortCtx, r.publisher, paused)
	if err := r.finishBatch(abortCtx, err); err != nil {
		return false, err
	}

	if b == nil {
		return deadletter.For(s.marking).Postpone(abortCtx, r.publisher.Conn.Conn, r.schema, survey, string(paused))
	}
	return true, s.batches.YieldToPause(abortCtx, r.publisher, b)
}

func (s *Retrier) logPublished(rows uint64, began time.Time) {
	if rows > 0 {
		s.shared.Log.Info("published dead letters", "rows", rows, "took", time.Since(began).Round(time.Millisecond))
	}
}

// selectDeadLetters selects the dead letters that meet a condition, oldest first.
func (s *Retrier) selectDeadLetters(info table.Info, schema *deadletter.Schema, where string) delivery.Query {
	from := s.marking.Table.DeadLetters()
	return delivery.Query{
		Table: from, Keys: schema.Keys, Order: []string{deadletter.OrderColumn}, Where: where,
		FingerprintSQL: "to_regclass(" + postgres.Literal(from.SQL()) + ")::oid::text", Fingerprint: strconv.FormatUint(uint64(schema.OID), 10),
		Columns: schema.Columns, DecoderOptions: schema.DecoderOptions, Zone: info.Definition.Zone, Projection: schema.Projection(s.shared.RowLimit),
	}
}
