package relay

import (
	"context"
	"errors"
	"fmt"

	"github.com/jackc/pgerrcode"
	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/prometheus/client_golang/prometheus"

	"walrelay/checkpoint"
	"walrelay/delivery"
	"walrelay/migrations"
	"walrelay/postgres"
	"walrelay/postgres/catalog"
	"walrelay/postgres/deadletter"
	"walrelay/postgres/state"
	"walrelay/postgres/table"
)

// ownTables creates walrelay_state and the dead-letter table if they are missing, and reports if
// they were dropped. Schema tools such as Alembic drop the tables that their models do not list.
// One session uses it at a time.
type ownTables struct {
	sources *sources
	dropped *prometheus.CounterVec

	known        state.OwnTables // the tables that the last Ensure found or created
	checked      bool            // there was a previous session
	stateDropped bool            // walrelay_state was dropped or swapped, and restoreState has yet to refill it
	paused       bool            // the whole relay was paused when the state was dropped

	warnedSubscription bool
}

var errTableDropped = &delivery.RestartError{Reason: delivery.ReasonSchemaChanged, Text: "one of the relay's own tables was dropped"}

const excludeTables = "exclude the relay's tables from your schema migration tool"

func newOwnTables(src *sources, reg prometheus.Registerer) *ownTables {
	t := &ownTables{sources: src, dropped: prometheus.NewCounterVec(prometheus.CounterOpts{
		Name: "walrelay_tables_dropped_total", Help: "Times that one of the relay's own tables was dropped while the relay ran."}, []string{"table"})}
	t.dropped.WithLabelValues("state")
	t.dropped.WithLabelValues("dead_letter")
	reg.MustRegister(t.dropped)
	return t
}

// Ensure implements delivery.Tables.
func (t *ownTables) Ensure(ctx context.Context, conn *pgx.Conn, info table.Info) (delivery.Admission, error) {
	if err := t.createMissing(ctx, conn, info); err != nil {
		return delivery.Admission{}, err
	}

	b := postgres.NewBatch(conn)
	stored := state.For(&t.sources.outbox)
	messages := stored.QueueMessages(ctx, b, info)
	admit := t.sources.gate.queueAdmit(ctx, b, info, t.known.State != 0)
	access := stored.QueueCheckAccess(ctx, b)

	if err := checkPrefix(ctx, conn, &t.sources.outbox, info, messages); err != nil {
		return delivery.Admission{}, err
	}
	if err := stored.CheckOwnMarks(ctx, conn, info); err != nil {
		return delivery.Admission{}, err
	}

	admission, err := admit()
	if err != nil {
		return admission, err
	}

	exists, why, err := access()
	if err == nil && !exists && t.known.State != 0 { // dropped since createMissing; a stream without state would never notice
		return admission, errTableDropped
	}
	if err == nil && !exists && t.sources.existing == SkipRows && t.sources.outbox.AfterPublish != checkpoint.Keep {
		why += "; " + state.SkipAdvice
	}

	admission.WhyNoState = why
	admission.HasState = err == nil && admission.WhyNoState == ""
	if admission.HasState && t.stateDropped && t.known.State != 0 {
		err = t.restoreState(ctx, conn, info) // only a relay that is admitted may write to the state
	}

	return admission, err
}

// checkColumns ends a session whose table was altered while it waited as a standby or was paused.
func checkColumns(same bool, err error) error {
	if err != nil {
		return err
	}
	if same {
		return nil
	}
	return delivery.ErrColumnsChanged
}

// createMissing verifies the tables, reports dropped ones, and creates those that are missing.
func (t *ownTables) createMissing(ctx context.Context, conn *pgx.Conn, info table.Info) error {
	src := t.sources
	b := postgres.NewBatch(conn)
	sameColumns := info.QueueSameColumns(ctx, b)
	inspect := t.queueInspect(ctx, b)
	checkIdentity := t.queueCheckIdentity(ctx, b, info)

	if err := checkColumns(sameColumns()); err != nil {
		return err
	}

	found, err := inspect()
	if err != nil {
		return err
	}

	if err := t.checkSubscription(ctx, conn, found); err != nil {
		return err
	}
	if err := checkIdentity(found); err != nil {
		return err
	}
	if warning, remedy := src.outbox.AdviseIdentity(info); warning != "" && !t.checked {
		src.log.Warn(warning, "remedy", remedy)
	}
	src.warnOfUnknownColumns(info)

	t.report(found)
	t.known = found
	t.checked = true
	t.paused = t.paused && t.stateDropped

	if found.State == 0 && t.mayStartEmpty(found) {
		if err := t.create(ctx, conn, state.For(&src.outbox).SQLName(), migrations.CreateState); err != nil {
			return err
		}
	}

	if found.DeadLetters == 0 && src.deadLetters.Buffer != nil {
		return t.create(ctx, conn, src.outbox.Table.DeadLetters().SQL(), migrations.CreateDeadLetters)
	}

	return nil
}

// queueCheckIdentity keeps a discovered table from using the slot or the state of another table.
func (t *ownTables) queueCheckIdentity(ctx context.Context, b *postgres.Batch, info table.Info) func(found state.OwnTables) error {
	if t.sources.member.TableRemoved == nil {
		return func(state.OwnTables) error { return nil }
	}

	checkName := t.sources.outbox.QueueCheckName(ctx, b, info)
	return func(found state.OwnTables) error {
		if err := checkName(); err != nil {
			return err
		}
		if found.State == 0 {
			return nil
		}
		return t.checkStateIsOwn(ctx, b.Conn, info, found.Slot)
	}
}

func (t *ownTables) checkStateIsOwn(ctx context.Context, conn *pgx.Conn, info table.Info, hasSlot bool) error {
	b := postgres.NewBatch(conn)
	stored := state.For(&t.sources.outbox)
	checkNotSwapped := stored.QueueCheckNotSwapped(ctx, b, info)
	if hasSlot {
		return checkNotSwapped()
	}

	resetIfCopied := stored.QueueResetIfCopied(ctx, b, info)
	if err := checkNotSwapped(); err != nil {
		return err
	}

	reset, err := resetIfCopied()
	if reset {
		t.sources.log.Info("the stored state is that of another table: starting anew")
	}

	return err
}

// queueInspect looks up the tables. In the first session it also reports those that an ORM has damaged.
func (t *ownTables) queueInspect(ctx context.Context, b *postgres.Batch) func() (state.OwnTables, error) {
	o := &t.sources.outbox
	lookUp := state.For(o).QueueOwnTables(ctx, b)
	if t.checked {
		return lookUp
	}

	reportState := t.queueReportDamage(ctx, b, state.For(o).Shape())
	reportLetters := t.queueReportDamage(ctx, b, deadletter.For(o).Shape())
	return func() (state.OwnTables, error) {
		found, err := lookUp()
		if err != nil {
			return found, err
		}
		if err := reportState(); err != nil {
			return found, err
		}
		return found, reportLetters()
	}
}

func (t *ownTables) queueReportDamage(ctx context.Context, b *postgres.Batch, shape catalog.Shape) func() error {
	check := shape.QueueCheck(ctx, b)
	return func() error {
		damage, err := check()
		if damage.SQL != "" {
			t.sources.log.Error("one of the relay's own tables is damaged: writing to it can fail", "table", shape.Table, "problems", damage.String(),
				"remedy", "run "+t.sources.outbox.Command("migrate up")+"; "+excludeTables)
		}
		if postgres.IsRefused(b.Conn, err) {
			return nil
		}
		return err
	}
}

// Check implements delivery.Tables.
func (t *ownTables) Check(ctx context.Context, conn *pgx.Conn) error {
	found, err := state.For(&t.sources.outbox).ReadOwnTables(ctx, conn)
	if err != nil {
		return err
	}
	if replaced(t.known.State, found.State) || replaced(t.known.DeadLetters, found.DeadLetters) {
		return errTableDropped
	}
	if t.warnedSubscription {
		return nil
	}
	return t.checkSubscription(ctx, conn, found)
}

// checkSubscription keeps a session from running on a logical replica of another relay's tables.
// Without proof of another relay it only warns, because publishing from a subscriber is valid.
func (t *ownTables) checkSubscription(ctx context.Context, conn *pgx.Conn, found state.OwnTables) error {
	if !found.Subscriber {
		return nil
	}

	s, err := state.For(&t.sources.outbox).ReadSubscription(ctx, conn)
	if err != nil {
		return err
	}
	if s.Name == "" {
		return nil
	}

	problem, remedy := s.Advice()
	if s.Mirrored {
		return &delivery.RestartError{Reason: delivery.ReasonSubscriber, Text: problem + ": " + remedy}
	}
	if !t.warnedSubscription {
		t.warnedSubscription = true
		t.sources.log.Warn(problem, "remedy", remedy)
	}

	return nil
}

// replaced reports whether a table or database that existed is gone or has another OID.
func replaced(before, now uint32) bool { return before != 0 && now != before }

// mayStartEmpty reports whether it is safe to create an empty walrelay_state. The relay would take
// that for a first start, which with RELAY_EXISTING_ROWS=skip or RELAY_AFTER_PUBLISH=keep can skip
// the pending rows.
func (t *ownTables) mayStartEmpty(found state.OwnTables) bool {
	src := t.sources
	skips := src.existing == SkipRows || src.outbox.AfterPublish == checkpoint.Keep
	streams := found.Slot && src.current().mode != Polling
	return !skips || streams || t.stateDropped || !found.Publication && src.existing != SkipRows
}

// report logs what was lost with a dropped table.
func (t *ownTables) report(found state.OwnTables) {
	src := t.sources
	installed := !t.checked && (found.Slot || found.Publication)

	// In another database, a table that exists has another OID without having been dropped.
	swapped := replaced(t.known.Database, found.Database)
	stateSwapped := swapped && found.State != 0 && replaced(t.known.State, found.State)
	lettersSwapped := swapped && found.DeadLetters != 0 && replaced(t.known.DeadLetters, found.DeadLetters)
	if stateSwapped || lettersSwapped {
		src.log.Warn("the database was replaced by another one, as in a restore: events may be redelivered, and only its own dead letters apply",
			"remedy", "if the old database still has a slot, run "+src.outbox.Command("slot drop")+" against it (docs/operate/restore.md#restoring-a-backup)")
	}

	switch table := state.For(&src.outbox).SQLName(); {
	case stateSwapped:
		t.stateDropped = true
	case replaced(t.known.State, found.State):
		t.stateDropped = true
		t.dropped.WithLabelValues("state").Inc()
		src.log.Error("the state table was dropped: events may be redelivered, and pauses end unless the relay can recreate it",
			"table", table, "remedy", excludeTables)
	case found.State == 0 && installed:
		src.log.Warn("the state table is missing: if it was dropped, pauses have ended and events may be redelivered", "table", table, "remedy", excludeTables)
	}

	if src.deadLetters.Buffer == nil {
		return
	}

	_, unwritten := src.deadLetters.Buffer.Counts() // these rows are still pending in the outbox
	rows := max(0, src.deadLetters.Rows()-unwritten)
	remedy := t.recoveryAdvice() + "; " + excludeTables
	switch table := src.outbox.Table.DeadLetters().SQL(); {
	case lettersSwapped:
		if rows > 0 {
			src.log.Warn("the former database had dead letters: if the new one lacks them, their events can be missing from Kafka",
				"table", table, "rows", rows, "remedy", "if "+src.outbox.Command("dead-letter list")+" does not show them, "+t.recoveryAdvice())
		}
		src.deadLetters.SetRows(0)
	case replaced(t.known.DeadLetters, found.DeadLetters):
		t.dropped.WithLabelValues("dead_letter").Inc()
		src.log.Error("the dead-letter table was dropped: the events that it held are missing from Kafka, and their keys are no longer blocked",
			"table", table, "rows", rows, "remedy", remedy)
		src.deadLetters.SetRows(0)
	case found.DeadLetters == 0 && installed:
		src.log.Warn("the dead-letter table is missing: if it was dropped, the events that it held are missing from Kafka", "table", table, "remedy", remedy)
	}
}

// recoveryAdvice says how to recover the events of lost dead letters.
func (t *ownTables) recoveryAdvice() string {
	o := &t.sources.outbox
	audit := o.Command("audit --since <time>")
	switch o.AfterPublish {
	case checkpoint.Delete:
		return "restore the table from a backup: with RELAY_AFTER_PUBLISH=delete, audit and replay cannot find its events"
	case checkpoint.Keep:
		return "restore the table from a backup, or list the missing events with " + audit + " and insert them again"
	}
	return "run " + audit + " to list the missing events, and " + o.Command("replay --event-id <ids>") + " to publish them"
}

// create creates a table. If PostgreSQL refuses, the relay runs without it.
func (t *ownTables) create(ctx context.Context, conn *pgx.Conn, table string, migrate func(context.Context, *pgx.Conn, migrations.Options) error) error {
	src := t.sources
	ctx, done := postgres.WithTimeout(ctx)
	defer done()

	err := migrate(ctx, conn, migrations.Options{Table: src.outbox.Table, Columns: src.outbox.Columns, Publication: src.outbox.Names.Publication()})
	pg, answered := errors.AsType[*pgconn.PgError](err)
	switch {
	case err == nil:
		src.log.Info("table created", "table", table)
	case conn.IsClosed() || ctx.Err() != nil || answered && isTransient(pg.Code):
		return fmt.Errorf("create table %s: %w", table, err)
	case !answered || pg.Code != pgerrcode.DuplicateTable: // another relay or walrelay migrate may have created it first
		src.log.Info("running without a table that this role cannot create", "table", table, "error", err,
			"remedy", "run "+src.outbox.Command("migrate up")+" as the owner of the schema")
		return nil
	}

	found, err := state.For(&src.outbox).ReadOwnTables(ctx, conn)
	if err == nil {
		t.known = found
	}

	return err
}

// restoreState writes what this process knows into a recreated, empty state table: the pauses, and
// that this is not the first start.
func (t *ownTables) restoreState(ctx context.Context, conn *pgx.Conn, info table.Info) error {
	src := t.sources
	stored, err := state.For(&src.outbox).Read(ctx, conn, info)
	if err != nil {
		return err
	}

	if stored.Phase == state.Unknown {
		if t.paused {
			if err := state.For(&src.outbox).RequestPause(ctx, conn, true, nil); err != nil {
				return err
			}
		}

		if len(src.pub.Paused()) > 0 {
			if err := state.For(&src.outbox).RequestPause(ctx, conn, true, src.pub.Paused()); err != nil {
				return err
			}
		}

		stored.Phase = state.Streaming
		if src.current().mode == Polling {
			stored.Phase = state.Polling
		}

		if err := state.For(&src.outbox).WriteState(ctx, conn.PgConn(), info, stored); err != nil {
			return err
		}
	}

	t.stateDropped = false
	t.paused = false
	return nil
}
