package table

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/jackc/pgerrcode"
	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"walrelay/checkpoint"
	"walrelay/postgres"
)

// dryRunRows is the number of pending rows in a dry run. Rows that an earlier relay published but
// failed to settle have the lowest ids, so they are included.
const dryRunRows = 100

// settledSearchLimit bounds the search for a settled row, since a large backlog may contain none.
// The search starts at the lowest ids, which are settled first.
const settledSearchLimit = 1000

// DryRun is the result of a dry run that found no reason to stop the relay.
type DryRun struct {
	Tested bool // the statement has succeeded on a row

	// Inconclusive is the error with which a row that the relay would never change has rejected the statement, as an old
	// row does if it fails a NOT VALID check. It is nil if Tested is set.
	Inconclusive error
}

// candidate selects rows for a dry run.
type candidate struct {
	where   string // an SQL condition, which may end in ORDER BY and LIMIT
	pending bool   // it selects only pending rows
}

// DryRunSettle settles the next pending rows and rolls back. A trigger, foreign key or another
// publication can reject the change despite sufficient privileges. If that were discovered only
// after publishing, every restart would duplicate the same events. Call it with the advisory lock
// held, before publishing anything.
func (o *Outbox) DryRunSettle(ctx context.Context, conn *pgx.Conn, info Info) error {
	if !info.Model.HasIntegerID() {
		_, err := o.dryRun(ctx, conn, info, o.oldestRow(info), o.settledRow(info))
		return err
	}

	next := fmt.Sprintf("%s ORDER BY %s LIMIT %d", o.BacklogSQL(info), pgx.Identifier{o.Columns.ID}.Sanitize(), dryRunRows)
	_, err := o.dryRun(ctx, conn, info, candidate{where: next, pending: true}, candidate{where: "true" + o.lastRow()})
	return err
}

// DryRunOne is like DryRunSettle for a single row. Another publisher may still be running, and locking a pending row
// could make a SKIP LOCKED worker reorder events. It therefore tries a pending row only if a settled one proves nothing,
// and with integer ids takes the newest, which a publisher reaches last. It skips locked rows.
func (o *Outbox) DryRunOne(ctx context.Context, conn *pgx.Conn, info Info) error {
	_, err := o.ProbeSettle(ctx, conn, info)
	return err
}

// ProbeSettle is like DryRunOne, and also reports whether the statement could be tested.
func (o *Outbox) ProbeSettle(ctx context.Context, conn *pgx.Conn, info Info) (DryRun, error) {
	if !info.Model.HasIntegerID() {
		return o.dryRun(ctx, conn, info, o.settledRow(info), o.oldestRow(info))
	}

	newestPending := candidate{where: o.BacklogSQL(info) + o.lastRow(), pending: true}
	return o.dryRun(ctx, conn, info, o.settledRow(info), newestPending, candidate{where: "true" + o.lastRow()})
}

// oldestRow selects the first pending row. Without integer ids, polling sorts
// by cmin, which an UPDATE or DELETE resets even if it is rolled back. A dry run on any other
// pending row could therefore reorder events.
//
// It selects none if many pending rows predate the order column, because sorting those would delay the session.
func (o *Outbox) oldestRow(info Info) candidate {
	id := postgres.Ident(o.Columns.ID)
	where := o.PendingSQL(info)
	if info.Model.HasOrderColumn() {
		where += fmt.Sprintf(" AND NOT EXISTS (SELECT FROM %s WHERE %s AND %s = 0 OFFSET %d)", o.Table.SQL(), where, OrderColumn, RangeRows)
	}

	first := fmt.Sprintf("(SELECT l.%s FROM %s l WHERE %s ORDER BY %s LIMIT 1)", id, o.Table.SQL(), where, strings.Join(info.Model.Order, ", "))
	return candidate{where: info.Model.Keys.ID.Operators.Equal(id, first), pending: true}
}

// settledRow selects one row that is not pending.
func (o *Outbox) settledRow(info Info) candidate {
	pending := o.PendingSQL(info)
	if !o.Shard.Whole() { // leave the pending rows of other shards alone too
		pending = info.Model.PendingSQL("")
	}

	id := pgx.Identifier{o.Columns.ID}.Sanitize()
	first := fmt.Sprintf(
		"ARRAY(SELECT r.id FROM (SELECT %[1]s AS id, (%[2]s) IS NOT TRUE AS settled FROM %[3]s ORDER BY %[1]s LIMIT %[4]d) r WHERE r.settled LIMIT 1)",
		id, pending, o.Table.SQL(), settledSearchLimit)
	return candidate{where: info.Model.IDInSQL(id, first)}
}

// lastRow returns the SQL clauses that select the row with the highest id.
func (o *Outbox) lastRow() string {
	return " ORDER BY " + pgx.Identifier{o.Columns.ID}.Sanitize() + " DESC LIMIT 1"
}

// dryRun tries the candidates in order until one decides. It marks or deletes their rows as a settle.Settler does,
// and rolls back. Once the result is known to depend on the row, only a pending row counts as a test.
func (o *Outbox) dryRun(ctx context.Context, conn *pgx.Conn, info Info, candidates ...candidate) (run DryRun, err error) {
	if o.AfterPublish == checkpoint.Keep {
		return run, nil
	}

	ctx, done := postgres.WithTimeout(ctx)
	defer done()

	for _, c := range candidates {
		setup, change := o.SettleTarget(info).ProbeSQL(c.where)
		// SET CONSTRAINTS checks the deferred ones.
		result, err := postgres.Probe(ctx, conn.PgConn(), setup, change+"; SET CONSTRAINTS ALL IMMEDIATE")
		switch {
		case !c.pending && o.dependsOnRow(ctx, conn, err):
			run.Inconclusive = err
		case postgres.IsTimeout(err):
			return run, nil
		case conflictsWithIdentity(err):
			return DryRun{}, o.explainIdentityConflict(ctx, conn, info, fmt.Errorf("dry run: %w", err))
		case err != nil:
			return DryRun{}, o.ExplainSettleError(fmt.Errorf("dry run: %w", err))
		case result.CommandTag.RowsAffected() > 0 && (c.pending || run.Inconclusive == nil):
			return DryRun{Tested: true}, nil
		}
	}

	return run, nil
}

// ExplainSettleError returns a FatalError with a fix if the table's definition or privileges
// prevent settling. It returns other errors unchanged.
func (o *Outbox) ExplainSettleError(err error) error {
	pg, ok := errors.AsType[*pgconn.PgError](err)
	if !ok {
		return err
	}

	cause := ""
	remedy := ""
	switch {
	case pg.Code == pgerrcode.ObjectNotInPrerequisiteState:
		remedy = "a publication sends the table's updates or deletes: give the table a primary key, or run" +
			postgres.ShowSQL("ALTER TABLE %s REPLICA IDENTITY FULL", o.Table.SQL())
	case conflictsWithIdentity(err):
		cause = " (" + strings.TrimSuffix(pg.Detail, ".") + ")"
		remedy = "a publication sends the table's updates or deletes: make it send every column of the replica identity, and filter by no other column"
	case pg.Code == pgerrcode.ForeignKeyViolation:
		remedy = "other tables refer to its rows: drop the foreign key, or set RELAY_AFTER_PUBLISH=mark"
	case pg.Code == pgerrcode.InsufficientPrivilege && (pg.Routine == "check_enable_rls" || pg.Routine == "ExecWithCheckOptions"):
		remedy = fmt.Sprintf("row-level security rejects the statement or one of its triggers: create a policy that allows it for role %q", o.Database.User)
	case pg.Code == pgerrcode.InsufficientPrivilege:
		remedy = "grant the missing privilege (" + o.Command("migrate role") + " prints the grants, " + RoleNameAdvice +
			"), including on tables that triggers write to"
	case postgres.IsUnresolvedInFunction(err):
		remedy = postgres.OwnPathAdvice + "; otherwise create the missing object, or change the trigger or constraint"
	case postgres.HasCode(err, postgres.ClassPLpgSQL, postgres.ClassIntegrityConstraint, postgres.ClassCheckOption, postgres.ClassDataException,
		postgres.ClassSyntaxOrAccessRule, postgres.ClassFeatureNotSupported, postgres.ClassExternalRoutine, postgres.ClassExternalInvocation):
		remedy = fmt.Sprintf("change the trigger, rule or constraint that rejects the statement (see \\d %s in psql)", o.Table)
	default:
		return err
	}

	what := "marked as published"
	if o.AfterPublish == checkpoint.Delete {
		what = "deleted"
	}
	if pg.Where != "" {
		err = fmt.Errorf("%w; %s", err, pg.Where)
	}

	return &postgres.FatalError{
		Reason: fmt.Sprintf("rows of table %s cannot be %s after delivery to Kafka, so nothing is published%s", o.Table, what, cause),
		Remedy: remedy, Err: err,
	}
}
