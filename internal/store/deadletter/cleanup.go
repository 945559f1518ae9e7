package deadletter

import (
	"context"
	"fmt"

	"github.com/jackc/pgx/v5"

	"walrelay/checkpoint"
	"walrelay/internal/conn/postgres"
	"walrelay/internal/store/table"
)

const expiredSQL = "letter_done_at < now() - interval '1 day'"

// Purge deletes dead letters that were published or discarded over a day ago. It keeps the newest
// dead letter, whose position a stream uses when it resumes; see LastPosition.
func (d Store) Purge(ctx context.Context, conn *pgx.Conn, v table.Info, schema Schema, s Survey) error {
	except := ""
	if d.outbox.AfterPublish != checkpoint.Delete {
		// Keep a discarded dead letter as long as its outbox row exists and does not show the discard, as is the case with
		// keep and after leaving it. Otherwise walrelay audit would report that row as missing from Kafka.
		same, err := d.sameRow(&schema, v)
		if err != nil {
			return err
		}
		if v.HasPublishedAt {
			same += " AND t." + postgres.Ident(d.outbox.Columns.PublishedAt) + " IS DISTINCT FROM " + DiscardedAt
		}
		except = fmt.Sprintf(" AND NOT EXISTS (SELECT FROM %s t WHERE d.letter_request = 'discard' AND %s)", d.outbox.Table.SQL(), same)
	}
	sql := fmt.Sprintf("/* walrelay:purge */ DELETE FROM %[1]s d WHERE %[2]s AND %[3]s AND letter < (SELECT max(letter) FROM %[1]s%[4]s)",
		d.outbox.Table.DeadLetters().SQL(), inRangeSQL, opaqueSQL(expiredSQL), d.whereInShard())
	if _, err := s.write(ctx, conn, expiredRows, sql+except+d.andInShard()); err != nil {
		return fmt.Errorf("delete completed dead letters: %w", err)
	}
	return nil
}

// ApplyDiscards completes the dead letters of a range that have a discard request, and returns their number. It
// first deletes their marked outbox rows, whose published_at would wrongly claim that they were published.
func (d Store) ApplyDiscards(ctx context.Context, conn *pgx.Conn, v table.Info, schema Schema, r Range) (int, error) {
	requested := inRangeSQL + " AND " + opaqueSQL(schema.kindSQL()[DiscardRequests]) + d.andInShard()
	if d.outbox.AfterPublish == checkpoint.Mark {
		if err := d.deleteDiscardedRows(ctx, conn, v, schema, requested, r); err != nil {
			return 0, err
		}
	}
	sql := fmt.Sprintf("/* walrelay:discard */ UPDATE %s SET letter_done_at = now() WHERE %s", d.outbox.Table.DeadLetters().SQL(), requested)
	tag, err := postgres.Write(ctx, conn, sql, r.First, r.Last)
	if err != nil {
		return 0, fmt.Errorf("discard dead letters: %w", err)
	}
	return int(tag.RowsAffected()), nil
}

// deleteDiscardedRows deletes the outbox rows of discarded dead letters, skipping locked rows. If a
// missing privilege or a constraint prevents that, it sets published_at, if present, to
// DiscardedAt.
func (d Store) deleteDiscardedRows(ctx context.Context, conn *pgx.Conn, v table.Info, schema Schema, requested string, r Range) error {
	ours, theirs := v.Model.Keys, schema.Keys
	same := func(row, letter checkpoint.Key) string {
		return row.Operators.Equal("o."+postgres.Ident(row.Name), "l."+postgres.Ident(letter.Name))
	}
	// As in the statement that settles rows, the lateral subquery is an index lookup, and IS TRUE keeps the IN a hashed filter.
	locked := fmt.Sprintf(`/* walrelay:give-up */ WITH locked AS MATERIALIZED (
		SELECT o.* FROM (SELECT * FROM %s l WHERE %s) l CROSS JOIN LATERAL (
			SELECT o.tableoid AS part, o.ctid AS tuple FROM %s o WHERE %s AND %s AND (%s) IS NOT TRUE FOR UPDATE SKIP LOCKED) o
	) `, d.outbox.Table.DeadLetters().SQL(), requested+schema.andCurrentGeneration("l", v), d.outbox.Table.SQL(),
		same(ours.ID, theirs.ID), same(ours.Witness, theirs.Witness), v.Model.PendingSQL("o"))
	const those = " WHERE o.ctid = ANY (ARRAY(SELECT tuple FROM locked)) AND ((o.tableoid, o.ctid) IN (SELECT part, tuple FROM locked)) IS TRUE"
	_, err := postgres.Write(ctx, conn, locked+"DELETE FROM "+d.outbox.Table.SQL()+" o"+those, r.First, r.Last)
	if postgres.IsRefused(conn, err) && !isTransient(err) {
		err = nil
		if v.HasPublishedAt {
			set := postgres.Ident(d.outbox.Columns.PublishedAt) + " = " + DiscardedAt
			_, err = postgres.Write(ctx, conn, locked+"UPDATE "+d.outbox.Table.SQL()+" o SET "+set+those, r.First, r.Last)
		}
	}
	if err != nil {
		return fmt.Errorf("delete the outbox rows of discarded dead letters: %w", err)
	}
	return nil
}

// isTransient reports a timeout, a deadlock, a lack of resources or an I/O error (SQLSTATE classes 40, 53 and 58).
func isTransient(err error) bool {
	return postgres.IsTimeout(err) || postgres.HasCode(err, "40", "53", "58")
}
