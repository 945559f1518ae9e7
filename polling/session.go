package polling

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"time"

	"github.com/jackc/pgx/v5"

	"walrelay/checkpoint"
	"walrelay/decoder"
	"walrelay/internal/conn/postgres"
	"walrelay/internal/engine/delivery"
	"walrelay/internal/store/leader"
	"walrelay/internal/store/state"
	"walrelay/internal/store/table"
	"walrelay/outbox"
)

const (
	// idleTimeout is when the server closes a silent connection and releases its lock. It bounds
	// the takeover time after the leader's host fails.
	idleTimeout = leader.IdleTimeout

	// pingEvery is the keepalive interval, which also applies while waiting for Kafka.
	pingEvery = idleTimeout / 3

	// lease is how long rows may be produced after the lock was last verified. It expires well
	// before another relay can acquire the lock.
	lease = 2 * pingEvery

	// unsettledLimit is the number of published, locked rows at which reading stops.
	unsettledLimit = 16384

	// Bounds of the exponential backoff for settling locked rows.
	retryMin = 10 * time.Millisecond
	retryMax = 500 * time.Millisecond

	settleBatch = 2000 // rows per statement

)

// errLease means that the process or connection stalled long enough for a takeover.
var errLease = errors.New("the process was stopped for longer than its lease: another relay may have taken over")

// Expired reports whether a session ended because its lease expired.
func Expired(err error) bool { return errors.Is(err, errLease) }

// session is the state of one connection to PostgreSQL. A single goroutine owns it.
type session struct {
	source *Source
	outbox *table.Outbox    // &source.Outbox
	shared *delivery.Shared // source.Shared
	log    *slog.Logger

	temporary bool // the session only publishes a backlog before streaming starts

	conn         *pgx.Conn
	notices      *notices
	pid          uint32
	table        uint32 // OID, which keys the advisory lock
	notListening bool
	statement    statement
	ids          *idRange // nil unless the session polls a table with the HOT layout
	settler      *checkpoint.Settler
	record       *recordState
	retries      *retryPass           // nil unless the session reads dead letters
	chunk        *state.SnapshotChunk // nil unless the session publishes an initial snapshot

	lock         func(context.Context) error // verifies the lock on another connection; nil if conn holds it
	verifiedAt   time.Time                   // start of the last query that verified the lock
	took         time.Duration               // duration of the last poll
	began        time.Time
	buffer       valueBuffer // reused between batches
	deferred     bool        // the last batch left some of its rows to the next poll
	backPressure delivery.BackPressure
	unsettled    []checkpoint.Pending
	inheritedIDs bool // unsettled has rows of an earlier session that only a reusable id identifies
	outcomes     []checkpoint.Outcome
	retryAt      time.Time // next attempt to settle the unsettled rows
	backoff      time.Duration
	warned       time.Time // time of the last warning about locked rows
	checked      time.Time // time of the last check that the relay's own tables exist
}

// acquireLock waits for the advisory lock on the connection that polls.
func (x *session) acquireLock(ctx context.Context, table uint32) error {
	x.table = table
	lock := leader.New(x.conn.PgConn(), table, x.outbox.Shard)
	lock.OnRequest = x.shared.OnTakeoverRequest
	err := lock.Acquire(ctx, func() {
		// Forget the rows that this relay published but did not settle. The other leader publishes
		// them again and may fail halfway. If this relay then settled the rest without publishing
		// them, the last record of a key in Kafka could be an older event.
		x.source.carried.unsettled = nil
		x.source.phase(PhaseStandby)
		x.log.Info("standby: another relay holds the lock of this table", "table", x.outbox.Table.String())
	})
	x.pid = lock.PID()
	return err
}

// prepare prepares the statements that read and settle outbox rows. name identifies the query.
func (x *session) prepare(ctx context.Context, v table.Info, name string) error {
	if err := x.warnIfUnindexed(ctx, v); err != nil {
		return err
	}
	target, from := x.outbox.SettleTarget(v), pendingRows(x.outbox, v, name == copyName)
	if v.Layout.HOT && name == pollName {
		x.ids = &idRange{info: v}
		from.where += " and l." + from.id + " between ($4::bigint[])[1] and ($4::bigint[])[2]"
	}
	settler := checkpoint.NewSettler(x.conn, target, x.shared.DeadLetters.Buffer)
	if err := x.prepareQuery(ctx, from, v.Columns, v.Model.DecoderOptions, name, settler); err != nil {
		return err
	}
	if x.source.carried.table == x.table {
		x.unsettled = x.source.carried.unsettled
		x.inheritedIDs = len(x.unsettled) > 0 && v.Model.ReusableIDs()
	}
	return nil
}

// prepareQuery prepares the query for a selection, its decoder and its settler.
func (x *session) prepareQuery(ctx context.Context, from selection, columns []decoder.Column, more decoder.More, name string,
	settler *checkpoint.Settler) error {
	limited, done := postgres.WithTimeout(ctx)
	defer done()
	x.settler = settler
	if err := x.settler.Prepare(limited); err != nil {
		return err
	}
	return x.prepareRead(ctx, from, columns, more, name)
}

// prepareRead prepares the query for a selection and its decoder.
func (x *session) prepareRead(ctx context.Context, from selection, columns []decoder.Column, more decoder.More, name string) (err error) {
	if x.statement.rows, err = decoder.NewRows(from.table, x.outbox.Columns, columns, more); err != nil {
		return &postgres.FatalError{Reason: err.Error()}
	}
	x.statement.rows.In(from.zone)
	if from.projection.List == "" {
		from.projection = table.NewProjection(x.outbox.Columns, x.statement.rows.Columns(), x.shared.RowLimit)
	}
	limited, done := postgres.WithTimeout(ctx)
	defer done()
	x.statement.name, x.statement.from = name, from
	if _, err = x.conn.Prepare(limited, name, querySQL(from)); err != nil {
		if postgres.IsPermissionDenied(err) {
			return x.outbox.PrivilegeError("SELECT", err)
		}
		return fmt.Errorf("prepare the poll: %w", err)
	}
	x.began, x.verifiedAt, x.backoff = time.Now(), time.Now(), retryMin
	return nil
}

// warnIfUnindexed logs once if no index returns the pending rows in order.
func (x *session) warnIfUnindexed(ctx context.Context, v table.Info) error {
	if x.source.warnedUnindexed {
		return nil
	}
	missing, err := x.outbox.MissingPollIndex(ctx, x.conn, v)
	if err != nil && !postgres.IsRefused(x.conn, err) { // preparing the poll reports what prevents it
		return err
	}
	if missing != "" {
		x.source.warnedUnindexed = true
		x.log.Warn("no index covers the pending rows in order: every poll also scans the published rows", "table", x.outbox.Table.String(), "remedy", missing)
	}
	return nil
}

// run polls until stopCtx is cancelled or an error occurs.
func (x *session) run(stopCtx, abortCtx context.Context) error {
	x.source.update(func(st *State) {
		st.Phase, st.Since, st.Heard, st.Deaf = PhasePolling, time.Now(), x.verifiedAt, x.notListening
	})
	x.log.Info("polling", "table", x.outbox.Table.String(), "interval", x.source.cfg.Interval, "notify", !x.notListening)
	if len(x.statement.from.order) > 1 && !x.source.warnedOrder {
		x.source.warnedOrder = true
		x.log.Warn("row ids are not sequential: polling can reorder events that were inserted by one statement or updated later",
			"table", x.outbox.Table.String(), "remedy", "add an identity column; walrelay doctor prints the steps")
	}
	defer x.finish()
	diversion := &x.shared.DeadLetters.Diversion
	if diversion.Release != nil {
		defer diversion.Release.Close()
	}
	if err := x.settleAgain(abortCtx); err != nil { // rows inherited from earlier sessions
		return err
	}
	for stopCtx.Err() == nil {
		more, err := x.cycle(stopCtx, abortCtx)
		if err != nil {
			return err
		}
		idle := !more && !x.deferred && len(x.unsettled) == 0
		x.source.update(func(st *State) { st.Heard, st.Idle = x.verifiedAt, idle })
		release, err := x.stepRelease(stopCtx, abortCtx)
		if err != nil {
			return err
		}
		if restart := x.restartReason(stopCtx, release); restart != nil {
			if err := x.settleAgain(abortCtx); err != nil {
				return err // a request is stored, so the next session finds it
			}
			return restart // the next session inherits rows that are still locked
		}
		if idle && x.source.yield.Load() {
			return ErrYielded
		}
		if more || release == delivery.ReleaseAdvanced || stopCtx.Err() != nil {
			continue
		}
		if err := x.pause(stopCtx, abortCtx); err != nil {
			return err
		}
	}
	return x.settleRemaining(abortCtx)
}

// restartReason returns why the session must be replaced before the next poll, or nil.
func (x *session) restartReason(stopCtx context.Context, release delivery.ReleaseStatus) error {
	switch {
	case x.shared.DeadLetters.Buffer.Stale():
		return delivery.ErrBlockedKeysStale
	case stopCtx.Err() != nil:
		return nil
	case x.notices.requested:
		return delivery.ErrOperatorRequest
	case release == delivery.ReleaseFinished:
		return delivery.ErrReleaseFinished
	case x.shared.DeadLetters.Diversion.Outdated():
		return delivery.ErrDiversionOutdated
	}
	return nil
}

// finish clears the reported state and passes the unsettled rows to the next session.
func (x *session) finish() {
	x.source.update(func(st *State) { st.batch, st.unsettled, st.Full, st.Idle = nil, 0, false, false })
	x.source.carried.table, x.source.carried.unsettled = x.table, slices.DeleteFunc(x.unsettled, func(p checkpoint.Pending) bool { return x.shared.DeadLetters.Buffer.Contains(p.Row) })
	if x.conn.IsClosed() {
		x.source.disconnected()
	}
}

// disconnected forgets the published, unsettled rows, because the advisory lock is lost. Another
// relay may republish only the older ones. If this relay then settled the rest without publishing
// them, a key would end on an older event. Exactly-once restores the rows from its checkpoint.
func (s *Source) disconnected() { s.carried.unsettled = nil }

// tableCheckInterval is how often to check that the relay's own tables still exist. A drop loses
// events only if there are dead letters, so an idle relay without any checks rarely.
func (x *session) tableCheckInterval() time.Duration {
	if x.shared.DeadLetters.Rows() > 0 {
		return pingEvery
	}
	return 30 * time.Second
}

// cycle retries locked rows, then reads, publishes and settles one batch.
func (x *session) cycle(stopCtx, abortCtx context.Context) (more bool, err error) {
	if time.Since(x.checked) >= x.tableCheckInterval() {
		x.checked = time.Now()
		if err := x.shared.Tables.Check(abortCtx, x.conn); err != nil {
			return false, err
		}
	}
	if len(x.unsettled) > 0 && !time.Now().Before(x.retryAt) {
		if err := x.settleAgain(abortCtx); err != nil {
			return false, err
		}
	}
	if len(x.unsettled) >= unsettledLimit {
		x.warnLocked()
		return false, nil
	}
	b, more, err := x.pollRange(stopCtx, abortCtx)
	if err != nil || b == nil {
		x.deferred = false
		return more, err
	}
	x.source.update(func(st *State) { st.batch, st.Full = b, more })
	defer x.source.update(func(st *State) { st.batch, st.Full = nil, false })
	err = x.publish(b, stopCtx, abortCtx)
	if x.conn.IsClosed() || abortCtx.Err() != nil {
		return false, errors.Join(err, abortCtx.Err())
	}
	// Settle even after a failure, so that acknowledged rows are not redelivered.
	if more && b.stuck {
		x.backPressure.WarnIfBlocked(x.log, b.waiting, len(b.rows))
		more = false
	}
	return more, errors.Join(err, x.settleBatch(abortCtx, b))
}

// pause waits until the next poll is due. It waits at least twice the duration of the last poll,
// which limits the load if a long transaction keeps many dead index entries.
func (x *session) pause(stopCtx, abortCtx context.Context) error {
	until := time.Now().Add(max(x.source.cfg.Interval, 2*x.took))
	for {
		d := time.Until(until)
		if len(x.unsettled) > 0 {
			d = min(d, time.Until(x.retryAt))
		}
		if d <= 0 || stopCtx.Err() != nil || x.notices.received {
			break
		}
		if err := x.wait(stopCtx, min(d, pingEvery)); err != nil {
			return err
		}
		if time.Until(until) > 0 && time.Since(x.verifiedAt) >= pingEvery {
			if err := x.ping(abortCtx); err != nil {
				return err
			}
		}
	}
	return nil
}

// ping keeps the connection alive, verifies the advisory lock and renews the lease.
func (x *session) ping(ctx context.Context) error {
	ctx, done := context.WithTimeout(ctx, pingEvery)
	defer done()
	requested := time.Now()
	var pid uint32
	if err := x.conn.QueryRow(ctx, "/* walrelay:ping */ SELECT pg_backend_pid()").Scan(&pid); err != nil {
		return fmt.Errorf("ping PostgreSQL: %w", err)
	}
	if pid != x.pid {
		return postgres.PoolerError(&x.outbox.Database.Config)
	}
	if x.lock != nil {
		if err := x.lock(ctx); err != nil {
			return fmt.Errorf("ping PostgreSQL: %w", err)
		}
	}
	x.verified(requested)
	x.source.update(func(st *State) { st.Heard = x.verifiedAt })
	return nil
}

// errDeferred stops a batch early. The next poll reads its remaining rows again.
var errDeferred = errors.New("deferred to the next poll")

// publish produces a batch and waits for Kafka's acknowledgements. An error ends the session; the
// caller still settles the acknowledged rows. Rows of unavailable topics are deferred: the next
// poll reads them again, before any later row of their topic.
func (x *session) publish(b *batch, stopCtx, abortCtx context.Context) (err error) {
	b.window.Wait = func(cond func() bool, also <-chan struct{}) error {
		if stopCtx.Err() != nil || b.window.Broken() || also == nil && x.shared.Publisher.Waiting() != nil {
			return errDeferred
		}
		return x.waitFor(b, abortCtx, cond, stopCtx.Done(), also)
	}
	if x.retries == nil { // most retried dead letters fail again, so bisection would be slower
		b.window.EnableResend(delivery.ResendOptions{CheckLease: x.checkLease})
	}
	for i := 0; i < len(b.rows) && err == nil && !b.window.Broken() && stopCtx.Err() == nil; i++ {
		err = x.publishRow(b, i)
	}
	if err == nil {
		err = b.window.ResendRejected()
	}
	if errors.Is(err, errDeferred) {
		err = nil
	}
	b.window.Flush(false) // no more rows follow, so do not linger
	b.waiting = x.shared.Publisher.Waiting()
	answered := func() bool {
		b.deferred = b.window.Recall() > 0 || b.deferred
		return b.window.Drained()
	}
	for !answered() {
		if werr := x.waitFor(b, abortCtx, answered, nil, x.shared.Publisher.Wake()); werr != nil {
			return errors.Join(werr, err)
		}
	}
	if x.deferred = b.deferred || b.blocked != nil; b.window.Failed() {
		if err = b.window.Failure(); !delivery.IsAbandoned(err) {
			return err
		}
	}
	b.window.FinishIsolation()
	for _, token := range b.window.Tracker.InFlightTokens() { // never sent to Kafka, or abandoned
		b.window.Tracker.Withdraw(token)
	}
	b.stuck = b.deferred && len(b.window.Tracker.Pending(nil, 1)) == 0
	return err
}

// rowOf returns the identity of an outbox row or dead letter that the session has read.
func (x *session) rowOf(ev *outbox.Event) checkpoint.Row {
	if x.retries != nil {
		return x.retries.schema.RowOf(ev)
	}
	return checkpoint.RowOf(ev).WithOrigin(x.statement.from.generation, 0)
}

// publishRow produces, dead-letters or defers row i.
func (x *session) publishRow(b *batch, i int) error {
	if err := x.checkLease(); err != nil {
		return err
	}
	read := &b.rows[i]
	ev, err := x.statement.rows.Row(b.row(i), read.large)
	if _, unread := errors.AsType[*decoder.RowError](err); err != nil && !unread {
		return err
	}
	switch {
	case read.fault != nil:
		err = read.fault
	case err == nil && read.large:
		err = &delivery.TooLargeError{Limit: x.shared.RowLimit}
	}
	b.window.KeepOrder(ev)
	row, place := x.rowOf(ev), x.orderKey(ev)
	switch {
	case x.retries != nil && x.blockedInBatch(ev), b.blocks(place):
		return nil
	case x.retries == nil && x.shared.DeadLetters.AddIfBlocked(ev, row, outbox.Position{}):
		b.orderKeys = append(b.orderKeys, place)
		b.window.Tracker.AddDeadLetter(row)
		return nil
	}
	rejection := b.window.CheckPublishable(ev, row, err)
	b.orderKeys = append(b.orderKeys, place)
	token := b.window.Tracker.Add(row, ev.Size)
	if rejection == nil {
		if rejection, err = b.window.Produce(ev, row, token); err != nil || rejection == nil {
			return err
		}
	}
	switch on, _ := x.shared.DeadLetters.Buffer.Enabled(); {
	case x.retries != nil:
		x.retryFailed(row, ev, rejection)
		b.window.Tracker.Withdraw(token)
		return nil
	case on && x.shared.DeadLetters.Buffer.BlocksKeys() && b.block(token):
		return nil
	}
	return b.window.DeadLetter(ev, row, token, outbox.Position{}, rejection)
}

// waitFor returns if cond is true, Kafka responds, a channel is ready or a ping was due. Callers
// recheck their condition, and must stop producing after an error.
func (x *session) waitFor(b *batch, abortCtx context.Context, cond func() bool, stop, also <-chan struct{}) error {
	b.waiter.Arm()
	if cond() {
		return nil
	}
	timer := time.NewTimer(pingEvery - min(pingEvery, time.Since(x.verifiedAt)))
	defer timer.Stop()
	select {
	case <-abortCtx.Done():
		return abortCtx.Err()
	case <-b.waiter.C:
	case <-stop:
	case <-also:
	case <-timer.C:
		return x.ping(abortCtx)
	}
	return nil
}

// checkLease fails if the advisory lock was last verified too long ago to produce another row.
func (x *session) checkLease() error {
	if leader.Elapsed(x.verifiedAt, time.Now()) > lease {
		return errLease
	}
	return nil
}

// renewLease extends the time for which rows may be produced, after a successful query on the
// connection that holds the advisory lock. The lease counts from the start of the query, because
// the backend may have exited and released the lock while the response was in transit.
func (x *session) renewLease(requested time.Time) {
	if x.lock == nil {
		x.verified(requested)
	}
}

// verified records that the advisory lock was held at the given time or later.
func (x *session) verified(at time.Time) {
	x.verifiedAt = at
	x.shared.Lease.Renew(at, idleTimeout)
}

func (x *session) close() {
	ctx, cancel := context.WithTimeout(context.Background(), time.Second)
	defer cancel()
	x.conn.Close(ctx)
}
