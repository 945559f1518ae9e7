package deadletter

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5"

	"walrelay/postgres"
	"walrelay/postgres/leader"
)

// Requeue makes the outbox rows of the open dead letters pending again, and deletes those dead letters. It inserts the rows
// that are gone. It leaves a dead letter that awaits its discard, or from which no complete, pending row results.
// It returns the number of requeued events, also with an error.
func (a *Admin) Requeue(ctx context.Context, progress Progress) (requeued int, err error) {
	if err := a.checkIdle(ctx); err != nil {
		return 0, err
	}

	selected, err := a.Select(ctx, Filter{})
	if err != nil {
		return 0, err
	}
	statements, err := a.requeueSQL(ctx)
	if err != nil {
		return 0, err
	}

	for chunk := range selected.chunks {
		progress(requeued, selected.Len())
		rows, err := a.requeueChunk(ctx, statements, chunk)
		if postgres.IsPermissionDenied(err) {
			return requeued, &postgres.FatalError{
				Reason: "the role cannot restore the rows",
				Remedy: "repeat the command with the DATABASE_URL of the table's owner",
				Err:    err,
			}
		}
		if err != nil {
			return requeued, fmt.Errorf("restore the rows of %s: %w", a.outbox.Table, err)
		}
		requeued += rows
	}
	return requeued, nil
}

// checkIdle returns an error if a relay may be publishing or writing dead letters.
func (a *Admin) checkIdle(ctx context.Context) error {
	led, err := leader.IsHeld(ctx, a.conn, a.info.TableOID)
	if err != nil {
		return err
	}

	pause, err := a.Pause(ctx)
	if err != nil {
		return err
	}
	if led && (pause.Since.IsZero() || pause.Unacknowledged) {
		return errors.New("a relay is publishing this table: first run " + a.outbox.Command("pause"))
	}
	return nil
}

// requeueStatements take a chunk of dead letters as $1.
type requeueStatements struct{ anyGone, insert, unmark, remove string }

// requeueChunk runs one transaction, so that each event is always either pending or a dead letter.
func (a *Admin) requeueChunk(ctx context.Context, sql requeueStatements, chunk []int64) (rows int, err error) {
	err = pgx.BeginFunc(ctx, a.conn, func(pgx.Tx) error {
		var anyGone bool
		if err := postgres.Prepared(ctx, a.conn, sql.anyGone, chunk).Scan(&anyGone); err != nil {
			return err
		}
		if anyGone { // the relay's role may not insert
			if _, err := postgres.Write(ctx, a.conn, sql.insert, chunk); err != nil {
				return err
			}
		}

		if sql.unmark != "" {
			if _, err := postgres.Write(ctx, a.conn, sql.unmark, chunk); err != nil {
				return err
			}
		}

		tag, err := postgres.Write(ctx, a.conn, sql.remove, chunk)
		rows = int(tag.RowsAffected())
		return err
	})
	return rows, err
}

// requeueSQL takes all values from the dead letter, which is a copy of the row from before its mark.
func (a *Admin) requeueSQL(ctx context.Context) (sql requeueStatements, err error) {
	same, err := For(&a.outbox).sameRowSQL(&a.schema, a.info, "d")
	if err != nil {
		return sql, err
	}

	var generated []string
	err = postgres.Query(ctx, a.conn, "select array(select attname::text from pg_attribute where attrelid = $1::oid and attgenerated <> '')", a.info.TableOID).
		Scan(&generated)
	if err != nil {
		return sql, fmt.Errorf("read the columns of %s: %w", a.outbox.Table, err)
	}

	var names, values, unmarks []string
	for _, column := range a.schema.outbox {
		if slices.Contains(generated, column.Name) {
			continue
		}

		name := postgres.Ident(column.Name)
		value := a.schema.valueSQL("d", column.Name) + "::" + column.Type
		names = append(names, name)
		values = append(values, value)
		if a.outbox.Marks(column.Name) {
			unmarks = append(unmarks, name+" = "+value)
		}
	}

	outbox := a.outbox.Table.SQL()
	wanted := "d." + inChunkSQL + " and " + opaqueSQL("d.letter_done_at is null and d.letter_request is distinct from 'discard'")
	pending := a.info.Model.PendingSQL("t")

	// A value with byteaPrefix no longer fits the type of its column.
	complete := fmt.Sprintf("%s = '' and strpos(concat(%s), %s) = 0",
		a.schema.defectsSQL("d"), a.schema.valueSQL("d", a.schema.payloadColumn()), postgres.Literal(byteaPrefix))
	gone := fmt.Sprintf("from %s d where %s and case when not exists (select from %s t where %s) then %s end", a.Table(), wanted, outbox, same, complete)

	sql.anyGone = "select exists (select " + gone + ")"
	sql.insert = fmt.Sprintf("insert into %s (%s) overriding system value select %s %s order by d.letter on conflict do nothing",
		outbox, strings.Join(names, ", "), strings.Join(values, ", "), gone)
	sql.remove = fmt.Sprintf("delete from %s d where %s and exists (select from %s t where %s and %s)", a.Table(), wanted, outbox, same, opaqueSQL(pending))
	if len(unmarks) > 0 {
		sql.unmark = fmt.Sprintf("update %s t set %s from %s d where %s and %s and (%s) is not true",
			outbox, strings.Join(unmarks, ", "), a.Table(), wanted, same, pending)
	}
	return sql, nil
}
