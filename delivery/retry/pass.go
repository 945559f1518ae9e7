package retry

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"

	"walrelay/checkpoint"
	"walrelay/delivery"
	"walrelay/delivery/batch"
	"walrelay/outbox"
	"walrelay/postgres"
	"walrelay/postgres/deadletter"
	"walrelay/postgres/settle"
	"walrelay/postgres/table"
)

// retryPass publishes the dead letters that are no longer blocked, oldest first. It is the row
// handler and the settler of its publisher.
type retryPass struct {
	*settle.Settler
	publisher *batch.Publisher
	deps      *delivery.Deps
	marking   *table.Outbox
	carried   *delivery.Carried
	info      table.Info
	schema    deadletter.Schema

	adoptsRows bool // see Settle

	// The current batch's failures, and the keys that they block. In later batches the query excludes those keys.
	failed  []deadletter.Failure
	blocked settle.BlockedKeys
}

// selectPublishable selects the dead letters that are ready to be published.
func (rt *Retrier) selectPublishable(info table.Info, schema deadletter.Schema) batch.Query {
	where := deadletter.For(rt.deps.Outbox).PublishableSQL(schema, rt.deps.DeadLetters.Buffer.BlocksKeys())
	q := rt.selectDeadLetters(info, schema.ForPublishing(), where)
	q.Check = schema.CheckComplete
	return q
}

// newRetryPass prepares a publisher whose filter is the paused topics.
func (rt *Retrier) newRetryPass(ctx context.Context, conn *batch.LockedConn, info table.Info, schema deadletter.Schema) (r *retryPass, err error) {
	store := deadletter.For(rt.deps.Outbox)
	r = &retryPass{Settler: store.NewSettler(conn.Conn, info, schema), deps: rt.deps, marking: rt.batches.Marking, carried: rt.carried, info: info, schema: schema}
	r.publisher, err = batch.NewPublisher(ctx, conn, rt.selectPublishable(info, schema), r, r)
	if err != nil {
		return nil, err
	}

	rt.deps.Publisher.Revalidate()
	return r, nil
}

// advance publishes the next batch of runRetryPass, and reports whether another may follow.
func (r *retryPass) advance(stopCtx, abortCtx context.Context, survey deadletter.Survey, paused []byte) (more bool, err error) {
	b, err := r.publisher.PublishNext(stopCtx, abortCtx, paused)
	if err := r.finishBatch(abortCtx, err); err != nil {
		return false, err
	}

	if b == nil {
		return deadletter.For(r.marking).Postpone(abortCtx, r.publisher.Conn.Conn, r.schema, survey, string(paused))
	}
	return true, r.publisher.YieldToPause(abortCtx, b)
}

func (r *retryPass) Begin(b *batch.Batch) {
	r.blocked = settle.BlockedKeys{}
	withdraw := func(ev *outbox.Event, row checkpoint.Row, token uint64, why error) delivery.Follows {
		_ = r.Reject(b, ev, row, token, why) // always nil
		return func(later *outbox.Event, _ uint64) bool { return !r.Admit(b, later, checkpoint.Row{}) }
	}
	b.Window.EnableResend(delivery.ResendOptions{CheckLease: r.deps.Lease.Check, Withdraw: withdraw})
}

func (r *retryPass) Identify(ev *outbox.Event) checkpoint.Row { return r.schema.RowOf(ev) }

func (r *retryPass) Admit(_ *batch.Batch, ev *outbox.Event, _ checkpoint.Row) bool {
	deadLetters := r.deps.DeadLetters
	return r.blocked.Len() == 0 || !r.blocked.Blocks(deadLetters.Topic(ev), deadLetters.Key(ev), outbox.Position{})
}

func (r *retryPass) Reject(b *batch.Batch, ev *outbox.Event, row checkpoint.Row, token uint64, why error) error {
	deadLetters := r.deps.DeadLetters
	cause := delivery.CauseOf(why)
	topic := deadLetters.Topic(ev)
	cause.Topic = cmp.Or(cause.Topic, topic)

	switch {
	case !deadLetters.Buffer.BlocksKeys():
	case ev.KeyUnread:
		r.blocked.BlockAll(topic, outbox.Position{})
	default:
		r.blocked.Block(topic, deadLetters.Key(ev), outbox.Position{})
	}

	r.failed = append(r.failed, deadletter.Failure{Row: row, Cause: cause, Err: why})
	b.Window.Tracker.Withdraw(token)
	return nil
}

// Settle marks dead letters as published. An outbox row is still pending if it was locked when it
// was dead-lettered. With adoptsRows, which exactly-once needs, the next publisher inherits such
// rows and settles them without publishing them again.
func (r *retryPass) Settle(ctx context.Context, deadLetters []checkpoint.Pending, outcomes []settle.Outcome) ([]settle.Outcome, error) {
	outcomes, err := r.Settler.Settle(ctx, deadLetters, outcomes)
	if err != nil {
		return outcomes, err
	}
	if !r.adoptsRows {
		return outcomes, nil
	}

	pending, err := r.pendingOutboxRows(ctx, deadLetters)
	r.publisher.AlsoListed = r.carried.Add(pending)
	return outcomes, err
}

// pendingOutboxRows returns the pending outbox rows of the dead letters.
func (r *retryPass) pendingOutboxRows(ctx context.Context, deadLetters []checkpoint.Pending) (pending []checkpoint.Pending, err error) {
	o := r.marking
	keys := r.info.Model.Keys
	generation := r.info.IDGeneration.Value

	// Skip dead letters from before a sequence restart: their row ids may now belong to new events.
	deadLetters = slices.DeleteFunc(slices.Clone(deadLetters), func(p checkpoint.Pending) bool { return p.Row.Generation() != generation })
	ids, events := settle.KeyStrings(deadLetters)
	ctx, done := postgres.WithTimeout(ctx)
	defer done()

	// CASE keeps the planner from using the partial polling index, which would scan the backlog for each row.
	sql := fmt.Sprintf("/* walrelay:locked */ SELECT concat(w.id), concat(w.event_id) FROM %s AS w (id, event_id) "+
		"JOIN (SELECT * FROM %s WHERE CASE WHEN %s THEN true END) o ON %s",
		keys.Unnest("$1", "$2"), o.Table.SQL(), o.PendingSQL(r.info), keys.JoinSQL("o"))
	rows, _ := r.publisher.Conn.Query(ctx, sql, ids, events) // Scan returns the error

	err = keys.Scan(rows, func(row checkpoint.Row) error {
		pending = append(pending, checkpoint.Pending{Row: row.WithOrigin(generation, 0)})
		return nil
	})
	if err != nil {
		return nil, fmt.Errorf("find pending outbox rows of retried dead letters: %w", err)
	}

	return pending, nil
}

// finishBatch records the failures of a batch that has ended with err. It does so after Kafka's errors too, or the
// rows would stay marked as rejected, and fail with an outdated error once their cause is fixed.
func (r *retryPass) finishBatch(ctx context.Context, err error) error {
	if err != nil && !errors.As(err, new(*delivery.PublishError)) {
		return err
	}
	return cmp.Or(err, r.recordFailures(ctx))
}

// recordFailures stores the failed retries of a batch in one statement. There can be thousands, and
// publishing waits meanwhile.
func (r *retryPass) recordFailures(ctx context.Context) error {
	if len(r.failed) == 0 {
		return nil
	}

	var last *deadletter.Failure // the last poison row
	poison := 0
	for i, f := range r.failed {
		r.deps.DeadLetters.Buffer.MarkRejected(f.Row, nil)
		if f.Cause.Reason == settle.Poison {
			last = &r.failed[i]
			poison++
		}
	}

	if err := deadletter.For(r.marking).RecordFailures(ctx, r.publisher.Conn.Conn, r.schema, r.failed); err != nil {
		return err
	}

	if last != nil {
		r.deps.Log.Warn("dead letters still cannot be published", "rows", poison, "row", last.Row.ID(), "event_id", last.Row.Event(), "error", last.Err)
	}

	r.failed = r.failed[:0]
	return nil
}
