package deadletter

import (
	"context"
	"errors"
	"fmt"
	"log/slog"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"walrelay/checkpoint"
	"walrelay/internal/conn/postgres"
	"walrelay/internal/store/table"
)

const expiredSQL = "letter_done_at < now() - interval '1 day'"

// CleanUp deletes expired dead letters and applies discard requests. Publishing waits meanwhile, so
// one scan first determines which of the two is needed.
func (d Store) CleanUp(ctx context.Context, conn *pgx.Conn, v table.Info, schema Schema, log *slog.Logger) error {
	var expired, discards bool
	err := postgres.Prepared(ctx, conn, fmt.Sprintf(`/* walrelay:clean-up */ SELECT count(letter_done_at) > 0, count(*) > count(letter_done_at)
		FROM %s WHERE (%s OR letter_request = 'discard' AND letter_done_at IS NULL)`,
		d.outbox.Table.DeadLetters().SQL(), expiredSQL)+d.andInShard()).Scan(&expired, &discards)
	if err != nil {
		return fmt.Errorf("find expired and discarded dead letters: %w", err)
	}
	if expired {
		err = d.purge(ctx, conn, v, schema)
	}
	if discards {
		err = errors.Join(err, d.applyDiscards(ctx, conn, v, schema, log))
	}
	return err
}

// purge deletes dead letters that were published or discarded over a day ago. It keeps the newest
// dead letter, whose position a stream uses when it resumes; see LastPosition.
func (d Store) purge(ctx context.Context, conn *pgx.Conn, v table.Info, schema Schema) error {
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
	_, err := postgres.Write(ctx, conn, fmt.Sprintf("/* walrelay:purge */ DELETE FROM %[1]s d WHERE %[3]s AND letter < (SELECT max(letter) FROM %[1]s%[2]s)",
		d.outbox.Table.DeadLetters().SQL(), d.whereInShard(), expiredSQL)+except+d.andInShard())
	if err != nil {
		return fmt.Errorf("delete completed dead letters: %w", err)
	}
	return nil
}

// applyDiscards completes the dead letters with a discard request. It first deletes their marked
// outbox rows, whose published_at would wrongly claim that they were published.
func (d Store) applyDiscards(ctx context.Context, conn *pgx.Conn, v table.Info, schema Schema, log *slog.Logger) error {
	if d.outbox.AfterPublish == checkpoint.Mark {
		if err := d.deleteDiscardedRows(ctx, conn, v, schema); err != nil {
			return err
		}
	}
	tag, err := postgres.Write(ctx, conn, fmt.Sprintf("/* walrelay:discard */ UPDATE %s SET letter_done_at = now() WHERE letter_request = "+
		"'discard' AND letter_done_at IS NULL", d.outbox.Table.DeadLetters().SQL())+d.andInShard())
	if err != nil {
		return fmt.Errorf("discard dead letters: %w", err)
	}
	if n := tag.RowsAffected(); n > 0 {
		log.Warn("discarded dead letters on request: they will not be published", "rows", n)
	}
	return nil
}

// deleteDiscardedRows deletes the outbox rows of discarded dead letters, skipping locked rows. If a
// missing privilege or a constraint prevents that, it sets published_at, if present, to
// DiscardedAt.
func (d Store) deleteDiscardedRows(ctx context.Context, conn *pgx.Conn, v table.Info, schema Schema) error {
	ours, theirs := v.Model.Keys, schema.Keys
	same := func(row, letter checkpoint.Key) string {
		return row.Operators.Equal("o."+postgres.Ident(row.Name), "l."+postgres.Ident(letter.Name))
	}
	locked := fmt.Sprintf(`/* walrelay:give-up */ WITH locked AS MATERIALIZED (
		SELECT o.tableoid AS part, o.ctid AS tuple FROM %s l JOIN %s o ON %s AND %s
		WHERE l.letter_request = 'discard' AND l.letter_done_at IS NULL AND (%s) IS NOT TRUE%s FOR UPDATE OF o SKIP LOCKED
	) `, d.outbox.Table.DeadLetters().SQL(), d.outbox.Table.SQL(), same(ours.ID, theirs.ID), same(ours.Witness, theirs.Witness),
		v.Model.PendingSQL("o"), schema.andCurrentGeneration("l", v)+d.andInShard())
	const those = " WHERE o.ctid = ANY (ARRAY(SELECT tuple FROM locked)) AND (o.tableoid, o.ctid) IN (SELECT part, tuple FROM locked)"
	_, err := postgres.Write(ctx, conn, locked+"DELETE FROM "+d.outbox.Table.SQL()+" o"+those)
	if _, refused := errors.AsType[*pgconn.PgError](err); refused {
		err = nil
		if v.HasPublishedAt {
			set := postgres.Ident(d.outbox.Columns.PublishedAt) + " = " + DiscardedAt
			_, err = postgres.Write(ctx, conn, locked+"UPDATE "+d.outbox.Table.SQL()+" o SET "+set+those)
		}
	}
	if err != nil {
		return fmt.Errorf("delete the outbox rows of discarded dead letters: %w", err)
	}
	return nil
}
