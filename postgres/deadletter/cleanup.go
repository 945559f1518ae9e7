package deadletter

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/jackc/pgerrcode"
	"github.com/jackc/pgx/v5"

	"walrelay/checkpoint"
	"walrelay/postgres"
	"walrelay/postgres/settle"
	"walrelay/postgres/table"
)

const expiredSQL = "letter_done_at < now() - interval '1 day'"

// Purge deletes the dead letters of a range that were published or discarded over a day ago. It keeps the newest
// dead letter, whose position a stream uses when it resumes; see LastPosition.
func (st Store) Purge(ctx context.Context, conn *pgx.Conn, info table.Info, schema Schema, r Range) error {
	except := ""
	if st.outbox.AfterPublish != checkpoint.Delete {
		// Keep a discarded dead letter as long as its outbox row exists and does not show the discard, as is the case with
		// keep and after leaving it. Otherwise walrelay audit would report that row as missing from Kafka.
		same, err := st.sameRowSQL(&schema, info, "d")
		if err != nil {
			return err
		}
		if info.HasPublishedAt {
			same += " AND t." + postgres.Ident(st.outbox.Columns.PublishedAt) + " IS DISTINCT FROM " + DiscardedAt
		}
		except = fmt.Sprintf(" AND NOT EXISTS (SELECT FROM %s t WHERE d.letter_request = 'discard' AND %s)", st.outbox.Table.SQL(), same)
	}

	sql := fmt.Sprintf("/* walrelay:purge */ DELETE FROM %[1]s d WHERE %[2]s AND %[3]s AND letter < (SELECT max(letter) FROM %[1]s%[4]s)",
		st.outbox.Table.DeadLetters().SQL(), inRangeSQL, opaqueSQL(expiredSQL), st.whereInShard())
	if _, err := postgres.Write(ctx, conn, sql+except+st.andInShard(), r.First, r.Last); err != nil {
		return fmt.Errorf("delete completed dead letters: %w", err)
	}

	return nil
}

// ErrSlowDelete means that deleting the outbox rows of discarded dead letters has used up the time of a statement, as it
// can with an unindexed foreign key. It would do so in every session.
var ErrSlowDelete = errors.New("the statement is too slow")

func (st Store) discardRequestsSQL(schema Schema) string {
	return inRangeSQL + " AND " + opaqueSQL(schema.kindSQL()[DiscardRequests]) + st.andInShard()
}

// CompleteDiscards completes the dead letters of a range that have a discard request, and returns their number. Call
// DeleteDiscardedRows or MarkDiscardedRows first, or their outbox rows would claim that they were published.
func (st Store) CompleteDiscards(ctx context.Context, conn *pgx.Conn, schema Schema, r Range) (int, error) {
	sql := fmt.Sprintf("/* walrelay:discard */ UPDATE %s SET letter_done_at = now() WHERE %s", st.outbox.Table.DeadLetters().SQL(), st.discardRequestsSQL(schema))
	tag, err := postgres.Write(ctx, conn, sql, r.First, r.Last)
	if err != nil {
		return 0, fmt.Errorf("discard dead letters: %w", err)
	}
	return int(tag.RowsAffected()), nil
}

// DeleteDiscardedRows deletes the marked outbox rows of the discard requests in a range, skipping locked rows. If a
// missing privilege or a constraint prevents that, it calls MarkDiscardedRows.
func (st Store) DeleteDiscardedRows(ctx context.Context, conn *pgx.Conn, info table.Info, schema Schema, r Range) error {
	began := time.Now()
	_, err := postgres.Write(ctx, conn, st.changeDiscardedSQL(info, schema, "DELETE FROM "+st.outbox.Table.SQL()+" o"), r.First, r.Last)
	switch {
	case err == nil:
		return nil
	case postgres.UsedUpTime(err, began):
		return fmt.Errorf("delete the outbox rows of discarded dead letters: %w: %w", ErrSlowDelete, err)
	case postgres.IsRefused(conn, err) && !isTransient(err):
		return st.MarkDiscardedRows(ctx, conn, info, schema, r)
	}
	return fmt.Errorf("delete the outbox rows of discarded dead letters: %w", err)
}

// MarkDiscardedRows is like DeleteDiscardedRows, but sets published_at to DiscardedAt. It does nothing without that column,
// or if a constraint such as CHECK (published_at >= created_at) rejects that time. Purge then keeps the dead letters.
func (st Store) MarkDiscardedRows(ctx context.Context, conn *pgx.Conn, info table.Info, schema Schema, r Range) error {
	if !info.HasPublishedAt {
		return nil
	}

	update := fmt.Sprintf("UPDATE %s o SET %s = %s", st.outbox.Table.SQL(), postgres.Ident(st.outbox.Columns.PublishedAt), DiscardedAt)
	_, err := postgres.Write(ctx, conn, st.changeDiscardedSQL(info, schema, update), r.First, r.Last)
	if err != nil && !postgres.HasCode(err, pgerrcode.CheckViolation) {
		return fmt.Errorf("mark the outbox rows of discarded dead letters: %w", err)
	}
	return nil
}

// changeDiscardedSQL restricts a DELETE or UPDATE of the outbox o to the marked rows of the discard requests in a Range.
func (st Store) changeDiscardedSQL(info table.Info, schema Schema, change string) string {
	ours := info.Model.Keys
	theirs := schema.Keys
	same := func(row, deadLetter settle.Key) string {
		return row.Operators.Equal("o."+postgres.Ident(row.Name), "l."+postgres.Ident(deadLetter.Name))
	}

	// As in the statement that settles rows, the lateral subquery is an index lookup, and IS TRUE keeps the IN a hashed filter.
	// The IN implies the condition on the ctid alone, which gives a TID scan.
	locked := fmt.Sprintf(`/* walrelay:give-up */ WITH locked AS MATERIALIZED (
		SELECT o.* FROM (SELECT * FROM %s l WHERE %s) l CROSS JOIN LATERAL (
			SELECT o.tableoid AS part, o.ctid AS tuple FROM %s o WHERE %s AND %s AND (%s) IS NOT TRUE FOR UPDATE SKIP LOCKED) o
	) `, st.outbox.Table.DeadLetters().SQL(), st.discardRequestsSQL(schema)+schema.andCurrentGeneration("l", info), st.outbox.Table.SQL(),
		same(ours.ID, theirs.ID), same(ours.SecondaryKey, theirs.SecondaryKey), info.Model.PendingSQL("o"))

	return locked + change + " WHERE o.ctid = ANY (ARRAY(SELECT tuple FROM locked)) AND ((o.tableoid, o.ctid) IN (SELECT part, tuple FROM locked)) IS TRUE"
}

// isTransient reports a timeout, a deadlock, a lack of resources or an I/O error (SQLSTATE classes 40, 53 and 58).
func isTransient(err error) bool {
	return postgres.IsTimeout(err) || postgres.HasCode(err, postgres.ClassTransactionRollback, postgres.ClassInsufficientResources, postgres.ClassSystemError)
}
