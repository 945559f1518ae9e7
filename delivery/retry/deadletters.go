package retry

import (
	"context"
	"fmt"
	"slices"
	"strconv"
	"time"

	"github.com/jackc/pgx/v5"

	"walrelay/checkpoint"
	"walrelay/delivery"
	"walrelay/delivery/batch"
	"walrelay/internal/pgarray"
	"walrelay/postgres"
	"walrelay/postgres/deadletter"
	"walrelay/postgres/deadletter/writesql"
	"walrelay/postgres/settle"
	"walrelay/postgres/table"
)

// Run applies retry and discard requests, publishes the dead letters that they
// unblock, and loads the blocked keys. Call it once per session, after Memory.Admit and before
// publishing anything else.
//
// More than one batch of dead letters is left to the session, which publishes them between its rows.
func (rt *Retrier) Run(stopCtx, abortCtx context.Context, from batch.Lender, paused []string) error {
	deadLetters := rt.deps.DeadLetters
	if deadLetters.Buffer == nil {
		return rt.checkUnused(stopCtx, from.Conn, "") // RELAY_ON_POISON=halt
	}

	store := deadletter.For(rt.batches.Marking)
	table, why, err := store.ReadSchema(stopCtx, from.Conn, from.Info)
	if err != nil {
		return err
	}

	paused = slices.Concat(paused, deadLetters.Diversion.Begin(why == "" && from.Session.HasState))
	if why != "" {
		deadLetters.Buffer.Disable(why)
		return rt.checkUnused(stopCtx, from.Conn, why)
	}

	table.Writes.IncludeMarked = rt.deps.Guarantee.SettlesInOrder() && !from.Session.HasState
	if from.Session.LeavingKeep { // as with keep: if a failover lost the dead letter, its pending row would pass for a published one
		table.Writes.Open += " and " + writesql.Synchronous
	}

	// The buffer is enabled early, so that a rejected retry does not halt the relay.
	deadLetters.Load(table.Writes, settle.BlockedKeys{}, delivery.Known{KeyFormat: table.KeyFormat})

	if !table.HasRows {
		deadLetters.SetRows(0)
		return nil
	}

	locked, err := rt.batches.Borrow(stopCtx, from)
	if err != nil {
		return fmt.Errorf("retry dead letters: %w", err)
	}

	if err := rt.publishDeadLetters(stopCtx, abortCtx, from, locked, table, paused); err != nil {
		return fmt.Errorf("retry dead letters: %w", err)
	}

	return rt.loadDeadLetters(stopCtx, locked, table)
}

// survey counts the dead letters. Between its ranges, it keeps the advisory lock and gives other pooled tables their turn.
func (rt *Retrier) survey(ctx context.Context, locked *batch.LockedConn, table deadletter.Schema) (deadletter.Survey, error) {
	yielded := time.Now()
	return deadletter.For(rt.batches.Marking).Survey(ctx, locked.Conn, table, func(ctx context.Context) error {
		if time.Since(yielded) < maxSurveyTurn {
			return nil
		}
		if err := rt.batches.Waiter.Wait(ctx, 0); err != nil {
			return err
		}
		yielded = time.Now()
		return locked.PingIfDue(ctx)
	})
}

const maxSurveyTurn = 100 * time.Millisecond

// loadDeadLetters reads what a session must know about the dead letters before it reads rows.
func (rt *Retrier) loadDeadLetters(ctx context.Context, locked *batch.LockedConn, table deadletter.Schema) error {
	store := deadletter.For(rt.batches.Marking)
	deadLetters := rt.deps.DeadLetters
	survey, err := rt.survey(ctx, locked, table)
	if err != nil {
		return err
	}
	deadLetters.ReserveMemory(min(survey.Count(deadletter.OpenRows), int(deadLetters.KeyLimit)), survey.Remembered()) // SetRows corrects the estimate

	known := delivery.Known{KeyFormat: table.KeyFormat}
	var completed, unblocking deadletter.Omitted
	known.Completed, completed, err = store.Completed(ctx, locked.Conn, table, survey)
	if err != nil {
		return err
	}
	known.Unblocking, unblocking, err = store.Unblocking(ctx, locked.Conn, table, survey, deadLetters.Buffer.BlocksKeys())
	if err != nil {
		return err
	}
	known.Omitted = []deadletter.Omitted{completed, unblocking}

	var keys settle.BlockedKeys
	if deadLetters.Buffer.BlocksKeys() {
		var unknown int
		keys, unknown, err = store.BlockedKeys(ctx, locked.Conn, table, survey, deadLetters.Diversion.Topics(), deadLetters.KeyLimit)
		if err != nil {
			return err
		}
		if unknown > 0 {
			rt.deps.Log.Warn("the key of a dead letter cannot be read: it blocks all keys of its topic", "topics", unknown,
				"remedy", "find it with "+rt.batches.Marking.Command("dead-letter list")+", correct the row, then run "+rt.batches.Marking.Command("dead-letter retry"))
		}
	}

	deadLetters.Load(table.Writes, keys, known)
	deadLetters.SetRows(survey.Count(deadletter.OpenRows))
	return nil
}

// Complete marks the dead letters of published outbox rows as published, or their retry would duplicate the events.
// A row stays pending if it was locked when it got its dead letter, and a later session may be able to publish it.
// Skipping it instead would lose an event that its writer has corrected and sent again.
func (rt *Retrier) Complete(ctx context.Context, conn *pgx.Conn, info table.Info, rows []checkpoint.Pending) error {
	deadLetters := rt.deps.DeadLetters
	if !deadLetters.HasUnblocking() {
		return nil
	}

	published := deadLetters.TakeUnblocking(rows)
	deadLetters.SetRows(deadLetters.Rows() - len(published))
	return deadletter.For(rt.batches.Marking).MarkPublished(ctx, conn, info, published)
}

// checkUnused refuses to run without the dead-letter table while dead letters wait there.
func (rt *Retrier) checkUnused(ctx context.Context, conn *pgx.Conn, why string) error {
	warning, err := rt.deps.UnusedDeadLetters.CheckUnused(ctx, conn, why)
	if warning != "" && rt.logged.First("unreadable") {
		rt.deps.Log.Warn(warning, "remedy", "apply the output of "+rt.batches.Marking.Command("migrate role")+", "+table.RoleNameAdvice)
	}
	return err
}

func (rt *Retrier) publishDeadLetters(stopCtx, abortCtx context.Context, from batch.Lender, locked *batch.LockedConn, table deadletter.Schema,
	paused []string) error {
	store := deadletter.For(rt.deps.Outbox)
	conn := from.Conn
	info := from.Info
	survey, err := rt.survey(stopCtx, locked, table)
	if err != nil {
		return err
	}

	if err := rt.purge(stopCtx, locked, info, table, survey); err != nil {
		return err
	}
	if err := rt.applyDiscards(stopCtx, from, table, survey); err != nil {
		return err
	}
	if err := store.RepairAfterMove(stopCtx, conn, info, survey); err != nil {
		return err
	}
	if err := store.UpgradeMessages(stopCtx, conn, table, survey); err != nil {
		return err
	}
	if err := rt.routeDeadLetters(stopCtx, locked, info, table, survey); err != nil {
		return err
	}

	topics, rows, err := store.Publishable(stopCtx, conn, table, survey, rt.deps.DeadLetters.Buffer.BlocksKeys(), paused)
	if err != nil {
		return err
	}

	background := &backgroundRetry{retrier: rt, lender: from, schema: table, paused: paused, began: time.Now()}
	started, err := rt.startBackgroundRetry(abortCtx, locked, background, topics, rows)
	if err != nil {
		return err
	}
	if started {
		return nil
	}

	if rows == 0 && survey.Count(deadletter.RetryRequests) == 0 {
		rt.deps.Publisher.Revalidate()
		return nil // a retry pass would read all blocked and paused rows in one statement
	}

	return rt.runRetryPass(stopCtx, abortCtx, locked, info, table, survey, paused)
}

// runRetryPass publishes all publishable dead letters before the session reads rows.
func (rt *Retrier) runRetryPass(stopCtx, abortCtx context.Context, locked *batch.LockedConn, info table.Info, table deadletter.Schema,
	survey deadletter.Survey, paused []string) error {
	r, err := rt.newRetryPass(stopCtx, locked, info, table)
	if err != nil {
		return err
	}

	r.publisher.AlsoListed = rt.carried.Rows()

	// With RELAY_AFTER_PUBLISH=keep, only polling and a handover settle outbox rows.
	r.adoptsRows = rt.deps.Guarantee.Transactional() && (rt.deps.Outbox.AfterPublish != checkpoint.Keep || locked.VerifyLock == nil || locked.Session.Copying)
	began := time.Now()
	published := rt.batches.Settled.Rows

	filter := pgarray.Literal(paused)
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

	rt.logPublished(rt.batches.Settled.Rows-published, began)
	return nil
}

func (rt *Retrier) logPublished(rows uint64, began time.Time) {
	if rows > 0 {
		rt.deps.Log.Info("published dead letters", "rows", rows, "took", time.Since(began).Round(time.Millisecond))
	}
}

// selectDeadLetters selects the dead letters that meet a condition, oldest first.
func (rt *Retrier) selectDeadLetters(info table.Info, schema *deadletter.Schema, where string) batch.Query {
	from := rt.batches.Marking.Table.DeadLetters()
	return batch.Query{
		Table: from, Keys: schema.Keys, Order: []string{deadletter.OrderColumn}, Where: where,
		FingerprintSQL: "to_regclass(" + postgres.Literal(from.SQL()) + ")::oid::text", Fingerprint: strconv.FormatUint(uint64(schema.OID), 10),
		Columns: schema.Columns, DecoderOptions: schema.DecoderOptions, Zone: info.Definition.Zone, Projection: schema.Projection(rt.deps.RowLimit),
	}
}
