package polling

import (
	"context"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"

	"walrelay/checkpoint"
	"walrelay/internal/conn/postgres"
	"walrelay/internal/engine/delivery"
	"walrelay/internal/store/deadletter"
	"walrelay/internal/store/table"
	"walrelay/outbox"
)

// retryPass is one pass over the dead-letter table. It publishes the dead letters that are no
// longer blocked, oldest first.
type retryPass struct {
	blockKeys bool // a poison row blocks later rows of its key
	schema    deadletter.Schema
	rows      checkpoint.Identity
	locked    string // query for the outbox rows of published dead letters that are still pending
	blocked   checkpoint.BlockedKeys
	failed    []deadletter.Failure

	background bool                 // the pass is a release, which alternates with another session
	hostRows   []checkpoint.Pending // that session's published, unsettled rows
}

// blockedInBatch reports whether an earlier dead letter with the same key and topic has failed in
// this batch. In later batches, the query excludes such rows.
func (x *session) blockedInBatch(ev *outbox.Event) bool {
	letters := x.shared.DeadLetters
	return x.retries.blocked.Len() > 0 && x.retries.blocked.Blocks(letters.Topic(ev), letters.Key(ev), outbox.Position{})
}

func (x *session) retryFailed(row checkpoint.Row, ev *outbox.Event, err error) {
	letter, topic := delivery.CauseOf(err), x.shared.DeadLetters.Topic(ev)
	if letter.Topic == "" {
		letter.Topic = topic
	}
	switch {
	case !x.retries.blockKeys:
	case ev.KeyUnread:
		x.retries.blocked.BlockAll(topic, outbox.Position{})
	default:
		x.retries.blocked.Block(topic, x.shared.DeadLetters.Key(ev), outbox.Position{})
	}
	x.retries.failed = append(x.retries.failed, deadletter.Failure{Row: row, Cause: letter, Err: err})
}

// RetryDeadLetters applies retry and discard requests, publishes the dead letters that they
// unblock, and loads the blocked keys. Call it once per session, under the advisory lock, before
// publishing anything else. lock verifies the advisory lock, and is nil if conn holds it.
//
// More than one batch of dead letters is left to the session, which publishes them between its rows.
func (s *Source) RetryDeadLetters(stopCtx, abortCtx context.Context, conn *pgx.Conn, v table.Info, paused []string, lock func(context.Context) error) error {
	if s.Shared.DeadLetters.Buffer == nil {
		return s.checkUnused(stopCtx, conn, "") // RELAY_ON_POISON=halt
	}
	store := deadletter.For(&s.Outbox)
	table, why, err := store.ReadSchema(stopCtx, conn, v)
	if err != nil {
		return err
	}
	paused = slices.Concat(paused, s.Shared.DeadLetters.Diversion.Begin(why == ""))
	if why != "" {
		s.Shared.DeadLetters.Buffer.Disable(why)
		return s.checkUnused(stopCtx, conn, why)
	}
	s.Shared.DeadLetters.KeyFormat = table.KeyFormat
	s.Shared.DeadLetters.Buffer.Begin(table.Writes, checkpoint.BlockedKeys{}, nil) // enabled early, so that a rejected retry does not halt the relay
	if !table.HasRows {
		s.Shared.DeadLetters.SetRows(0)
		return nil
	}
	if err := s.publishDeadLetters(stopCtx, abortCtx, conn, v, table, paused, lock); err != nil {
		return fmt.Errorf("retry dead letters: %w", err)
	}
	rows, err := store.Count(stopCtx, conn)
	if err != nil {
		return err
	}
	done, err := store.Completed(stopCtx, conn, table)
	if err != nil {
		return err
	}
	var keys checkpoint.BlockedKeys
	if s.Shared.DeadLetters.Buffer.BlocksKeys() {
		var unknown int
		keys, unknown, err = store.BlockedKeys(stopCtx, conn, table, s.Shared.DeadLetters.Diversion.Topics())
		if err != nil {
			return err
		}
		if unknown > 0 {
			s.Shared.Log.Warn("the key of a dead letter cannot be read: it blocks all keys of its topic", "topics", unknown,
				"remedy", "find it with walrelay dead-letter list, correct the row, then run walrelay dead-letter retry")
		}
	}
	s.Shared.DeadLetters.Buffer.Begin(table.Writes, keys, done)
	s.Shared.DeadLetters.SetRows(rows)
	return nil
}

// checkUnused refuses to run without the dead-letter table while dead letters wait there.
func (s *Source) checkUnused(ctx context.Context, conn *pgx.Conn, why string) error {
	if !s.Shared.Storage.Persistent() {
		return nil // a temporary table has no dead letters
	}
	warning, err := deadletter.For(&s.Outbox).CheckUnused(ctx, conn, why)
	if warning != "" && !s.warnedUnreadable {
		s.warnedUnreadable = true
		s.Shared.Log.Warn(warning, "remedy", "apply the output of walrelay migrate role")
	}
	return err
}

func (s *Source) publishDeadLetters(stopCtx, abortCtx context.Context, conn *pgx.Conn, v table.Info, table deadletter.Schema, paused []string, lock func(context.Context) error) error {
	store := deadletter.For(s.configuredOutbox())
	if err := store.CleanUp(stopCtx, conn, v, table, s.Shared.Log); err != nil {
		return err
	}
	x, err := s.borrow(stopCtx, conn, table.OID, lock)
	if err != nil {
		return err
	}
	if err := store.RepairAfterMove(stopCtx, conn, v, x.ping); err != nil {
		return err
	}
	if err := x.routeDeadLetters(stopCtx, v, table); err != nil {
		return err
	}
	if started, err := s.startRelease(stopCtx, conn, v, table, paused); started || err != nil {
		return err
	}
	if err := x.prepareRetries(stopCtx, v, table, paused); err != nil {
		return err
	}
	defer func() { _ = x.settler.Close(context.WithoutCancel(stopCtx)) }() // the outbox's settler reuses the statement name
	began, published := time.Now(), s.carried.settled
	for more := true; more; {
		var err error
		if more, err = x.copyBatch(stopCtx, abortCtx); err != nil {
			return err
		}
		if err := x.recordFailures(abortCtx); err != nil {
			return err
		}
		if !more {
			if more, err = store.Postpone(abortCtx, conn, string(x.statement.filter)); err != nil {
				return err
			}
		}
	}
	// Wait until the published dead letters are marked as done. Otherwise the next session would
	// publish them again, after newer events of their keys.
	if err := x.awaitSettled(stopCtx, abortCtx); err != nil {
		return err
	}
	s.logPublished(s.carried.settled-published, began)
	return nil
}

func (s *Source) logPublished(rows uint64, began time.Time) {
	if rows > 0 {
		s.Shared.Log.Info("published dead letters", "rows", rows, "took", time.Since(began).Round(time.Millisecond))
	}
}

// prepareRetries makes the session read and settle publishable dead letters instead of outbox rows.
func (x *session) prepareRetries(ctx context.Context, v table.Info, table deadletter.Schema, paused []string) error {
	s, store := x.source, deadletter.For(x.source.configuredOutbox())
	x.retries = &retryPass{schema: table, blockKeys: s.Shared.DeadLetters.Buffer.BlocksKeys(), rows: v.Model.Keys, locked: s.lockedSQL(v)}
	settler := store.NewSettler(x.conn, v, table)
	ready := s.selectDeadLetters(v, &table, store.PublishableSQL(table, x.retries.blockKeys))
	if err := x.prepareQuery(ctx, ready, table.Columns, table.DecoderOptions, deadLettersName, settler); err != nil {
		return err
	}
	x.statement.filter = arrayLiteral(paused)
	s.Shared.Publisher.Revalidate()
	return nil
}

// selectDeadLetters selects the dead letters that meet a condition, oldest first.
func (s *Source) selectDeadLetters(v table.Info, schema *deadletter.Schema, where string) selection {
	name := s.Outbox.Table.DeadLetters()
	return selection{
		table: name, id: postgres.Ident(schema.Keys.ID.Name), ids: v.Model.IDArrayType(), order: []string{deadletter.OrderColumn}, where: where,
		fingerprintSQL: "to_regclass(" + postgres.Literal(name.SQL()) + ")::oid::text", fingerprint: strconv.FormatUint(uint64(schema.OID), 10),
		zone: v.Definition.Zone, projection: schema.Projection(s.Shared.RowLimit), generation: v.IDGeneration.Value,
	}
}

// lockedSQL returns the query that selects the pending rows among the given ones. CASE keeps the
// planner from using the partial polling index, which would scan the backlog for each row.
func (s *Source) lockedSQL(v table.Info) string {
	return fmt.Sprintf("/* walrelay:locked */ SELECT w.id::text, w.event_id::text FROM %s AS w (id, event_id) JOIN (SELECT * FROM %s WHERE CASE WHEN %s THEN true END) o ON o.%s = w.id AND o.%s = w.event_id",
		v.Model.Keys.Unnest("$1", "$2"), s.Outbox.Table.SQL(), s.Outbox.PendingSQL(v), postgres.Ident(v.Model.Keys.ID.Name), postgres.Ident(v.Model.Keys.Witness.Name))
}

// trackOutboxRows records, in exactly-once, which published dead letters still have a pending
// outbox row. That happens if the row was locked when it was dead-lettered. It must now be settled
// without being published again.
func (x *session) trackOutboxRows(ctx context.Context, published []checkpoint.Pending) error {
	if x.retries == nil || x.retries.background || !x.shared.Guarantee.Transactional() {
		return nil
	}
	if x.source.afterPublish == checkpoint.Keep && x.lock != nil {
		return nil // streaming with RELAY_AFTER_PUBLISH=keep never settles outbox rows
	}
	pending, err := x.pendingOutboxRows(ctx, published)
	x.source.carried.unsettled = append(x.source.carried.unsettled, pending...)
	return err
}

// pendingOutboxRows returns the pending outbox rows of the dead letters.
func (x *session) pendingOutboxRows(ctx context.Context, letters []checkpoint.Pending) (pending []checkpoint.Pending, err error) {
	// Skip dead letters from before a sequence restart: their row ids may now belong to new events.
	letters = slices.DeleteFunc(slices.Clone(letters), func(p checkpoint.Pending) bool { return p.Row.Generation() != x.statement.from.generation })
	ids, events := checkpoint.KeyStrings(letters)
	limited, done := postgres.WithTimeout(ctx)
	defer done()
	rows, err := x.conn.Query(limited, x.retries.locked, ids, events)
	if err == nil {
		err = x.retries.rows.Scan(rows, func(row checkpoint.Row) error {
			pending = append(pending, checkpoint.Pending{Row: row.WithOrigin(x.statement.from.generation, 0)})
			return nil
		})
	}
	if err != nil {
		return nil, fmt.Errorf("find pending outbox rows of retried dead letters: %w", err)
	}
	return pending, nil
}

// recordFailures stores the failed retries of a batch in one statement. There can be thousands, and
// publishing waits meanwhile.
func (x *session) recordFailures(ctx context.Context) error {
	failed := x.retries.failed
	if len(failed) == 0 {
		return nil
	}
	var last *deadletter.Failure // the last poison row
	poison := 0
	for i, r := range failed {
		x.shared.DeadLetters.Buffer.MarkRejected(r.Row, nil)
		if r.Cause.Reason == checkpoint.Poison {
			last, poison = &failed[i], poison+1
		}
	}
	if err := deadletter.For(x.outbox).RecordFailures(ctx, x.conn, x.retries.schema, failed); err != nil {
		return err
	}
	if last != nil {
		x.log.Warn("dead letters still cannot be published", "rows", poison, "row", last.Row.ID(), "event_id", last.Row.Event(), "error", last.Err)
	}
	x.retries.failed = failed[:0]
	x.retries.blocked = checkpoint.BlockedKeys{} // the query excludes blocked keys now that the failures are stored
	return nil
}

// arrayLiteral formats strings as a PostgreSQL array.
func arrayLiteral(all []string) []byte {
	quoted := make([]string, len(all))
	for i, s := range all {
		quoted[i] = `"` + strings.NewReplacer(`\`, `\\`, `"`, `\"`).Replace(s) + `"`
	}
	return []byte("{" + strings.Join(quoted, ",") + "}")
}
