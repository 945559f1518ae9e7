package slot

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"time"

	"github.com/jackc/pgerrcode"
	"github.com/jackc/pglogrepl"
	"github.com/jackc/pgx/v5"

	"walrelay/checkpoint"
	"walrelay/internal/size"
	"walrelay/postgres"
	"walrelay/postgres/deadletter"
	"walrelay/postgres/pgbugs"
	"walrelay/postgres/state"
	"walrelay/postgres/table"
)

// Planner prepares the changes of the walrelay slot command, so that an operator can confirm them.
type Planner struct {
	Conn   *pgx.Conn
	Outbox table.Outbox
	Info   table.Info // from Outbox.Describe

	Log *slog.Logger

	Slot     string        // REPLICATION_SLOT
	Failover bool          // REPLICATION_FAILOVER
	Sweep    time.Duration // RELAY_SWEEP_INTERVAL
	RowLimit int           // bytes of the largest row or message that the relay reads
}

// Plan is a change that has not been made yet.
type Plan struct {
	Title        string   // describes the change
	Consequences []string // sentences shown before the confirmation
	Do           func(context.Context) error
	Done         string // printed after Do succeeds
}

// countLimit bounds the cost of counting rows for a message.
const countLimit = 100_000

// pendingRows describes the number of pending rows, or returns "" if there are none. known is false
// if they cannot be counted.
func (pl *Planner) pendingRows(ctx context.Context) (text string, known bool, err error) {
	shows, unreadable := pl.shows(ctx)
	if pl.Info.TableOID == 0 || unreadable != nil || shows == state.ShowsNothing || pl.Outbox.AfterPublish == checkpoint.Mark && !pl.Info.HasPublishedAt {
		return "", false, nil
	}

	var n int
	err = postgres.WithShortTimeout(ctx, pl.Conn, func(tx pgx.Tx) error {
		return tx.QueryRow(ctx, fmt.Sprintf("/* walrelay:waiting */ SELECT count(*) FROM (SELECT FROM %s WHERE %s LIMIT %d) t",
			pl.Outbox.Table.SQL(), pl.Outbox.PendingSQL(pl.Info), countLimit)).Scan(&n)
	})
	switch {
	case postgres.IsPermissionDenied(err), postgres.IsTimeout(err):
		return "", false, nil
	case err != nil:
		return "", false, fmt.Errorf("count the pending rows: %w", err)
	}

	if n == 0 {
		return "", true, nil
	}

	return table.FormatPending(n, n == countLimit), true, nil
}

// skipConsequence describes what discarding the slot's WAL means for pending rows, and what else is unpublished.
func (pl *Planner) skipConsequence(ctx context.Context) (string, error) {
	deadLetters, err := pl.describeDeadLetters(ctx)
	if err != nil {
		return "", err
	}

	pending, err := pl.describePending(ctx, deadLetters != "")
	return strings.TrimSpace(deadLetters + " " + pending), err
}

// describeDeadLetters returns "" if none are waiting.
func (pl *Planner) describeDeadLetters(ctx context.Context) (string, error) {
	name := pl.Outbox.Table.DeadLetters()
	n, err := deadletter.For(&pl.Outbox).Count(ctx, pl.Conn)
	switch {
	case postgres.HasCode(err, pgerrcode.UndefinedTable, pgerrcode.UndefinedColumn):
		return "", nil
	case postgres.IsRefused(pl.Conn, err):
		return fmt.Sprintf("The dead letters in %s could not be counted, so events may be waiting there.", name), nil
	case err != nil || n == 0:
		return "", err
	}

	return fmt.Sprintf("Dead letters that are NOT ON KAFKA: %d. They stay in %s, and are lost if you drop that table: see %s.",
		n, name, pl.Outbox.Command("dead-letter list")), nil
}

func (pl *Planner) describePending(ctx context.Context, hasDeadLetters bool) (string, error) {
	messages, err := state.MessagesOf(&pl.Outbox).Read(ctx, pl.Conn, pl.Info)
	if err != nil {
		return "", err
	}

	rows, known, err := pl.pendingRows(ctx)
	switch shows, unreadable := pl.shows(ctx); {
	case err != nil:
		return "", err
	case messages.Prefix != "", pl.Outbox.MessagePrefix != "":
		return "The slot has the only copy of the unpublished logical messages: they are LOST permanently. Unpublished rows are not published automatically.", nil
	case unreadable != nil:
		return fmt.Sprintf("It is unknown whether the table has the unpublished events, so they may be LOST: %v.", unreadable), nil
	case shows == state.ShowsNothing:
		return "RELAY_AFTER_PUBLISH=keep does not mark rows, so unpublished rows cannot be identified: " +
			"they are LOST to the stream and are not published automatically.", nil
	case shows == state.ShowsSome:
		return "The application deletes rows before they are published, or the relay could not rule that out. " +
			"The slot has the only copy of those that are unpublished: they are LOST permanently.", nil
	case !known:
		return fmt.Sprintf("The pending rows of %s could not be counted. They would no longer be streamed.", pl.Outbox.Table), nil
	case rows == "" && hasDeadLetters:
		return fmt.Sprintf("%s has no pending rows.", pl.Outbox.Table), nil
	case rows == "":
		return fmt.Sprintf("Every row of %s is published: no event is lost, unless the application deletes rows before they are published.", pl.Outbox.Table), nil
	}

	return fmt.Sprintf("%s has %s, which would no longer be streamed.", pl.Outbox.Table, rows), nil
}

func (pl *Planner) shows(ctx context.Context) (state.Shows, error) {
	return state.ReadShows(ctx, pl.Conn, &pl.Outbox, pl.Info)
}

func (pl *Planner) owner() Owner {
	return Owner{Table: pl.Outbox.Table, Publication: pl.Outbox.Names.Publication()}
}

// DropOwn plans to drop the relay's slot. It refuses a slot of that name with another owner.
func (pl *Planner) DropOwn(ctx context.Context) (Plan, error) {
	err := pl.owner().Verify(ctx, pl.Conn, pl.Slot)
	if _, foreign := errors.AsType[*ForeignError](err); foreign {
		err = fmt.Errorf("%w: check DATABASE_URL and REPLICATION_SLOT, or name the slot to drop it anyway: walrelay slot drop %s", err, pl.Slot)
	}
	if err != nil {
		return Plan{}, err
	}
	return pl.Drop(ctx, pl.Slot)
}

// Drop plans to drop the named slot, whoever owns it.
func (pl *Planner) Drop(ctx context.Context, name string) (p Plan, err error) {
	s, found, err := Find(ctx, pl.Conn, name)
	switch {
	case err != nil:
		return p, err
	case !found:
		return p, fmt.Errorf("slot %q does not exist: walrelay slot list shows the existing slots", name)
	}

	p = Plan{Title: fmt.Sprintf("Drop slot %q, which retains %s of WAL.", name, size.About(s.RetainedBytes)), Done: fmt.Sprintf("slot %q is dropped", name)}
	if s.PID != 0 {
		p.Consequences = append(p.Consequences, fmt.Sprintf("It is IN USE: %s (pid %d) is reading it and will be disconnected.", reader(s), s.PID))
	}

	settings, err := ReadSettings(ctx, pl.Conn, name)
	if err != nil {
		return p, err
	}
	if slices.Contains(settings.Standbys, name) {
		p.Consequences = append(p.Consequences, "It is listed in synchronized_standby_slots: EVERY FAILOVER SLOT STOPS until you remove it from that setting.")
	}

	err = pl.owner().Verify(ctx, pl.Conn, name)
	_, foreign := errors.AsType[*ForeignError](err)
	if err != nil && !foreign {
		return p, err
	}

	foreign = foreign || name != pl.Slot
	if foreign {
		what := "a physical slot, of a standby or a backup"
		if s.Plugin != "physical" {
			what = fmt.Sprintf("a slot of database %q with plugin %s", s.Database, s.Plugin)
		}
		p.Consequences = append(p.Consequences, fmt.Sprintf("It is NOT THE SLOT OF THIS RELAY (REPLICATION_SLOT=%s), but %s. "+
			"Its reader loses %s of unread WAL and may have to be reinitialised.", pl.Slot, what, size.About(s.LagBytes)))
	} else {
		text, err := pl.skipConsequence(ctx)
		if err != nil {
			return p, err
		}
		p.Consequences = append(p.Consequences, text)
		p.Consequences = append(p.Consequences, pl.recoveryAdvice(ctx))
	}

	p.Do = func(ctx context.Context) error {
		// The operator has confirmed the consequences, including another owner or a connected
		// reader.
		return pl.explain(name, Apply(ctx, pl.Conn, pl.Log, Change{Slot: name, Owner: pl.owner(), Reason: "walrelay slot drop", Force: foreign || s.PID != 0}))
	}

	return p, nil
}

// recoveryAdvice describes how the next relay recovers, which requires walrelay_state.
func (pl *Planner) recoveryAdvice(ctx context.Context) string {
	if exists, err := state.For(&pl.Outbox).Exists(ctx, pl.Conn); err != nil || !exists {
		return "Table walrelay_state is missing: run walrelay migrate up first, or the relay cannot start while the table has pending rows."
	}

	switch shows, err := pl.shows(ctx); {
	case err != nil:
		return "Once walrelay_state is readable, " + pl.Outbox.Command("doctor") + " shows what the next relay needs."
	case shows == state.ShowsNothing:
		return "To publish the rows that Kafka lacks, run " + pl.Outbox.Command("slot recover") + " before you start a relay."
	}
	return "The next relay publishes the pending rows from the table and creates a new slot. A relay running with RELAY_MODE=wal exits and must be restarted."
}

func reader(s Slot) string { return cmp.Or(s.Reader, "an unknown client") }

// Create plans to create the relay's slot before the first relay starts.
func (pl *Planner) Create(ctx context.Context) (p Plan, err error) {
	s, found, err := Find(ctx, pl.Conn, pl.Slot)
	switch {
	case err != nil:
		return p, err
	case found && s.Status == "lost":
		return p, fmt.Errorf("slot %q exists and is lost: run walrelay slot drop first", pl.Slot)
	case found:
		return p, fmt.Errorf("slot %q already exists", pl.Slot)
	}

	var published bool
	if err := pl.Conn.QueryRow(ctx, "SELECT EXISTS (SELECT FROM pg_publication WHERE pubname = $1)", pl.Outbox.Names.Publication()).Scan(&published); err != nil {
		return p, fmt.Errorf("look up the publication: %w", err)
	}
	if !published {
		return p, fmt.Errorf("publication %q does not exist, and a slot cannot decode WAL that predates it: run walrelay migrate up first",
			pl.Outbox.Names.Publication())
	}

	p = Plan{Title: fmt.Sprintf("Create slot %q in database %q.", pl.Slot, pl.Info.Database), Done: fmt.Sprintf("slot %q is created", pl.Slot)}
	p.Consequences = append(p.Consequences, "From now on the server retains all WAL until a relay has read it: start one soon.")

	settings, err := ReadSettings(ctx, pl.Conn, pl.Slot)
	if err != nil {
		return p, err
	}

	if text := settings.Expiry(); text != "" {
		p.Consequences = append(p.Consequences, text+".")
	}

	rows, known, err := pl.pendingRows(ctx)
	switch {
	case err != nil:
		return p, err
	case rows != "":
		p.Consequences = append(p.Consequences, fmt.Sprintf("%s already has %s, which the slot will not stream. %s", pl.Outbox.Table, rows, pl.sweepAdvice()))
	case !known:
		p.Consequences = append(p.Consequences, fmt.Sprintf("The slot will not stream the existing rows of %s.", pl.Outbox.Table))
	}

	open, err := Writers(ctx, pl.Conn)
	if err != nil {
		return p, err
	}
	if len(open) > 0 {
		p.Consequences = append(p.Consequences, "Creation must wait for "+open[0].withAdvice())
	}

	p.Do = pl.create
	if pl.Outbox.MessagePrefix != "" {
		p.Do, err = pl.planMessages(ctx)
	}

	return p, err
}

// planMessages returns a function that creates the slot, and then lets outbox_emit write to it.
func (pl *Planner) planMessages(ctx context.Context) (func(context.Context) error, error) {
	m, err := state.MessagesOf(&pl.Outbox).Read(ctx, pl.Conn, pl.Info)
	if err != nil {
		return nil, err
	}

	_, unusable, err := state.For(&pl.Outbox).CheckAccess(ctx, pl.Conn)
	if err != nil {
		return pl.create, err
	}
	if unusable != "" {
		return pl.create, nil
	}

	return func(ctx context.Context) error {
		if err := pl.create(ctx); err != nil {
			return err
		}
		return state.MessagesOf(&pl.Outbox).Write(ctx, pl.Conn, pl.Info, m.WithStream(pl.Outbox.MessagePrefix, pl.Slot, pl.RowLimit))
	}, m.Check(&pl.Outbox, pl.Info)
}

// sweepAdvice describes what happens to pending rows that the slot lacks.
func (pl *Planner) sweepAdvice() string {
	if pl.Sweep == 0 {
		return "With RELAY_SWEEP_INTERVAL=0s they stay unpublished."
	}
	return fmt.Sprintf("The relay finds them in the table within a few times RELAY_SWEEP_INTERVAL=%v and publishes them after newer events.", pl.Sweep)
}

// create returns once the slot has all of every transaction that commits later.
func (pl *Planner) create(ctx context.Context) error {
	if err := pl.createSlot(ctx); err != nil {
		return err
	}
	if !pgbugs.IncompleteSlot.Affects(pl.Info.Version) {
		return nil
	}

	// The slot is not dropped automatically, because a relay may begin to read it meanwhile.
	advice := "unless a relay already reads the slot, run " + pl.Outbox.Command("slot drop") + " " + pl.Slot + " and repeat this command"
	pl.Log.Info("slot created; waiting for running write transactions, whose rows it may lack", "slot", pl.Slot, "if_interrupted", advice)
	if err := pl.outwaitWriters(ctx); err != nil {
		return fmt.Errorf("the slot exists, but may be incomplete (%s): %w", advice, err)
	}
	return nil
}

// outwaitWriters has no time limit, because giving up would leave a slot that may be incomplete.
func (pl *Planner) outwaitWriters(ctx context.Context) error {
	writers, err := FindOpenWriters(ctx, pl.Conn)
	if err != nil {
		return err
	}

	for {
		ended, err := writers.await(ctx)
		if err != nil {
			return err
		}
		if ended {
			return nil
		}
		pl.Log.Info("still waiting for a write transaction", "slot", pl.Slot, "waits_for", blocker(ctx, pl.Conn))
	}
}

func (pl *Planner) createSlot(ctx context.Context) error {
	// Slot creation waits on transaction locks. Only statement_timeout should limit that wait.
	if _, err := pl.Conn.Exec(ctx, "SET lock_timeout = 0"); err != nil {
		return fmt.Errorf("disable lock_timeout: %w", err)
	}

	call := "SELECT pg_create_logical_replication_slot($1, 'pgoutput', false, false)"
	if pl.Failover && pl.Info.Version >= 170000 {
		call = "SELECT pg_create_logical_replication_slot($1, 'pgoutput', false, false, true)"
	}

	err := exec(ctx, pl.Conn, call, pl.Slot)
	if !postgres.HasCode(err, pgerrcode.QueryCanceled) {
		return pl.explain(pl.Slot, err)
	}

	return fmt.Errorf("slot %q could not be created in time: it waits for %s", pl.Slot, blocker(ctx, pl.Conn))
}

// Advance plans to advance the relay's slot to an LSN, or to the end of the WAL if to is 0.
func (pl *Planner) Advance(ctx context.Context, to pglogrepl.LSN) (p Plan, err error) {
	s, found, err := Find(ctx, pl.Conn, pl.Slot)
	if err != nil {
		return p, err
	}

	var end pglogrepl.LSN
	if err := pl.Conn.QueryRow(ctx, "SELECT pg_current_wal_flush_lsn()").Scan(&end); err != nil {
		return p, fmt.Errorf("read the WAL flush position: %w", err)
	}

	if to == 0 {
		to = end
	}

	switch {
	case !found:
		return p, fmt.Errorf("slot %q does not exist", pl.Slot)
	case s.Status == "lost":
		return p, fmt.Errorf("slot %q is lost: run walrelay slot drop, and start the relay", pl.Slot)
	case s.PID != 0:
		return p, fmt.Errorf("slot %q is in use by %s (pid %d): stop the relay first", pl.Slot, reader(s), s.PID)
	case s.Database != pl.Info.Database:
		return p, fmt.Errorf("slot %q belongs to database %q: use that database in DATABASE_URL", pl.Slot, s.Database)
	case to < s.Confirmed:
		return p, fmt.Errorf("slot %q is already at %v and cannot move backwards: "+
			"with RELAY_AFTER_PUBLISH=mark, walrelay replay publishes events again", pl.Slot, s.Confirmed)
	case to > end:
		return p, fmt.Errorf("the WAL ends at %v, before %v", end, to)
	}

	settings, err := ReadSettings(ctx, pl.Conn, pl.Slot)
	if err != nil {
		return p, err
	}
	if settings.Failover && settings.Blocked() != "" {
		return p, fmt.Errorf("slot %q cannot be advanced: %s: %s", pl.Slot, settings.Blocked(), UnavailableAdvice)
	}

	p = Plan{Title: fmt.Sprintf("Advance slot %q from %v to %v, over %s of WAL.", pl.Slot, s.Confirmed, to, size.About(uint64(to-s.Confirmed))),
		Done: fmt.Sprintf("slot %q begins at %v", pl.Slot, to)}

	text, err := pl.skipConsequence(ctx)
	if err != nil {
		return p, err
	}

	rows, known, err := pl.pendingRows(ctx)
	if err != nil {
		return p, err
	}
	if known && rows != "" {
		text += " The next relay reports the gap and publishes them from the table."
	}

	p.Consequences = append(p.Consequences, text)
	p.Do = func(ctx context.Context) error {
		// Grace exceeds the timeout of Apply, so a relay that has started meanwhile is not
		// terminated.
		return pl.explain(pl.Slot, Apply(ctx, pl.Conn, pl.Log, Change{Slot: pl.Slot, Owner: pl.owner(), AdvanceTo: to,
			Reason: "walrelay slot advance", Grace: 2 * releaseTimeout}))
	}

	return p, nil
}

// explain adds the fix to a PostgreSQL error.
func (pl *Planner) explain(name string, err error) error {
	switch {
	case postgres.HasCode(err, pgerrcode.InsufficientPrivilege):
		return postgres.NoReplicationError(pl.Outbox.Database.User, errors.Unwrap(err))
	case postgres.HasCode(err, pgerrcode.ConfigurationLimitExceeded):
		return errors.New("every replication slot of the server is in use: " + freeSlotAdvice)
	case postgres.HasCode(err, pgerrcode.ObjectNotInPrerequisiteState):
		return fmt.Errorf("cannot create or change slot %q (%w): run walrelay doctor to check the prerequisites", name, err)
	case postgres.HasCode(err, pgerrcode.ObjectInUse):
		return fmt.Errorf("slot %q is in use: stop its reader first", name)
	}
	return err
}
