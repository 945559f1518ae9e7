package polling

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"

	"walrelay/checkpoint"
	"walrelay/internal/deadletter"
	"walrelay/internal/delivery"
	"walrelay/internal/postgres"
	"walrelay/internal/table"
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
	return x.retries.blocked.Len() > 0 && x.retries.blocked.Blocks(x.shared.DeadLetters.Topic(ev), ev.Key(), outbox.Position{})
}

func (x *session) retryFailed(row checkpoint.Row, ev *outbox.Event, err error) {
	letter, topic := delivery.CauseOf(err), x.shared.DeadLetters.Topic(ev)
	if letter.Topic == "" {
		letter.Topic = topic
	}
	if x.retries.blockKeys {
		x.retries.blocked.Block(topic, ev.Key(), outbox.Position{})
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
		return nil // RELAY_ON_POISON=halt
	}
	store := deadletter.For(&s.Outbox)
	table, why, err := store.ReadSchema(stopCtx, conn, v)
	if err != nil {
		return err
	}
	paused = slices.Concat(paused, s.Shared.DeadLetters.Diversion.Begin(why == ""))
	if why != "" {
		s.Shared.DeadLetters.Buffer.Disable(why)
		return nil
	}
	s.Shared.DeadLetters.Buffer.Begin(table.Writes, checkpoint.BlockedKeys{}, nil) // enabled early, so that a rejected retry does not halt the relay
	if table.HasRows {
		if err := s.publishDeadLetters(stopCtx, abortCtx, conn, v, table, paused, lock); err != nil {
			return fmt.Errorf("retry dead letters: %w", err)
		}
	}
	if !table.HasRows {
		s.Shared.DeadLetters.SetRows(0)
		return nil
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
		if keys, err = store.BlockedKeys(stopCtx, conn, s.Shared.DeadLetters.Diversion.Topics()); err != nil {
			return err
		}
	}
	s.Shared.DeadLetters.Buffer.Begin(table.Writes, keys, done)
	s.Shared.DeadLetters.SetRows(rows)
	return nil
}

func (s *Source) publishDeadLetters(stopCtx, abortCtx context.Context, conn *pgx.Conn, v table.Info, table deadletter.Schema, paused []string, lock func(context.Context) error) error {
	store := deadletter.For(s.configuredOutbox())
	if err := errors.Join(store.CleanUp(stopCtx, conn, v, table, s.Shared.Log), store.UpdateTopics(stopCtx, conn, table, s.Shared.DeadLetters.Topic)); err != nil {
		return err
	}
	x, err := s.borrow(stopCtx, conn, table.OID, lock)
	if err != nil {
		return err
	}
	if err := store.RepairAfterMove(stopCtx, conn, v, x.ping); err != nil {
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
	name := s.Outbox.Table.DeadLetters()
	settler := store.NewSettler(x.conn, v, table)
	ready := selection{table: name, id: postgres.Ident(table.Keys.ID.Name), ids: v.Model.IDArrayType(), order: []string{deadletter.OrderColumn}, where: store.PublishableSQL(s.Shared.DeadLetters.Buffer.BlocksKeys()), fingerprintSQL: "to_regclass(" + postgres.Literal(name.SQL()) + ")::oid::text", fingerprint: strconv.FormatUint(uint64(table.OID), 10), zone: v.Definition.Zone, projection: table.Projection(s.Shared.RowLimit)}
	ready.generation = v.IDGeneration.Value
	if err := x.prepareQuery(ctx, ready, table.Columns, table.DecoderOptions, deadLettersName, settler); err != nil {
		return err
	}
	x.statement.filter = arrayLiteral(paused)
	s.Shared.Publisher.Revalidate()
	return nil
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
